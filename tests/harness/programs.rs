//! Third-party client programs: how to run each, and whether it is available on this machine.

use std::path::PathBuf;
use std::process::Command;

use crate::paths;

/// A client program from `tests/clients`.
#[derive(Debug, Clone)]
pub struct Program {
    pub name: &'static str,
    file: PathBuf,
    arguments: Vec<String>,
    environment: Vec<(&'static str, PathBuf)>,
    /// The reason why the program cannot run on this machine, if any.
    pub missing: Option<&'static str>,
}

impl Program {
    /// A Python script that supports several client libraries; `name` selects one.
    pub fn python(name: &'static str, script: &str) -> Self {
        let file = paths::tools().join("venv/bin/python");
        let script = paths::clients().join("python").join(script);
        Self {
            name,
            missing: (!file.is_file()).then_some("no Python environment; see ci/tools"),
            file,
            arguments: vec![script.to_string_lossy().into_owned(), name.into()],
            environment: Vec::new(),
        }
    }

    /// A script that runs `corelog`.
    pub fn corelog(name: &'static str, script: &str) -> Self {
        let mut program = Self::python(name, script);
        match paths::corelog() {
            Ok(file) => program.environment.push(("CORELOG_BIN", file)),
            Err(_) => program.missing = Some("corelog cannot be built"),
        }
        program
    }

    /// A Java class that runs with the newest Java client. `first` holds its leading arguments.
    pub fn java(name: &'static str, class: &str, first: &[&str]) -> Self {
        Self::java_with("newest/*", name, class, first)
    }

    /// A Java class that runs with the last Java client that does not bump the producer epoch on
    /// every transaction.
    pub fn older_java(name: &'static str, class: &str) -> Self {
        Self::java_with("older/*", name, class, &[])
    }

    fn java_with(jars: &str, name: &'static str, class: &str, first: &[&str]) -> Self {
        let tools = paths::tools().join("java");
        let path = [tools.join("classes"), tools.join(jars), tools.join("json/*")]
            .map(|place| place.to_string_lossy().into_owned())
            .join(":");
        let there = tools.join("classes").join(format!("{class}.class")).is_file();
        let heap = ["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"];
        let arguments = heap.into_iter().chain([path.as_str(), class]).chain(first.iter().copied());
        Self {
            name,
            file: "java".into(),
            arguments: arguments.map(str::to_owned).collect(),
            environment: Vec::new(),
            missing: (!there).then_some("no Java client; see ci/tools"),
        }
    }

    /// The Go client program, running the subcommand `role`.
    pub fn go(name: &'static str, role: &str) -> Self {
        let file = paths::tools().join("go/clients");
        Self {
            name,
            missing: (!file.is_file()).then_some("no Go client; see ci/tools"),
            file,
            arguments: vec![role.into(), name.into()],
            environment: Vec::new(),
        }
    }

    /// A script with kafkajs.
    pub fn node(name: &'static str, script: &str) -> Self {
        let modules = paths::tools().join("node/node_modules");
        let script = paths::clients().join("node").join(script);
        Self {
            name,
            file: "node".into(),
            arguments: vec![script.to_string_lossy().into_owned()],
            missing: (!modules.join("kafkajs").is_dir()).then_some("no kafkajs; see ci/tools"),
            environment: vec![("NODE_MODULES", modules)],
        }
    }

    /// Returns a copy with a different name.
    pub fn named(&self, name: &'static str) -> Self {
        Self { name, ..self.clone() }
    }

    /// Builds the command that runs the program with these extra arguments.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.file);
        command.args(&self.arguments).args(arguments);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }
}

//! A differential test against Apache Avro 1.12.2 for Java, which `ci/tools` installs.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use service_schemas::{Schema, SchemaType};

use crate::{Random, can_read, round_trip};

const PAIRS: usize = 4000;

/// Generates a schema from a list of choices, so that changing a few gives a similar schema.
struct Generator<'a> {
    choices: &'a [usize],
}

impl Generator<'_> {
    /// `place` identifies a position in the tree, and `what` a decision at that position.
    fn pick<T: Copy>(&self, place: usize, what: usize, options: &[T]) -> T {
        options[self.choices[(place * 31 + what * 7) % self.choices.len()] % options.len()]
    }

    /// One of `options` once in `rarity` times, and otherwise nothing.
    fn rarely(
        &self,
        place: usize,
        what: usize,
        rarity: usize,
        options: &[&'static str],
    ) -> &'static str {
        let mut padded = options.to_vec();
        padded.resize(options.len() * rarity, "");
        self.pick(place, what, &padded)
    }

    fn header(&self, place: usize, kind: &str) -> String {
        let name = self.pick(place, 1, &["T", "T", "T", "T", "U", "a.T", "b.c.T"]);
        let namespace = self.rarely(place, 2, 3, &[r#""namespace":"a","#, r#""namespace":"","#]);
        let aliases = self.pick(place, 3, &["", "", "", "T", "a.T", ".T", "U"]);
        let aliases = match aliases {
            "" => String::new(),
            alias => format!(r#""aliases":["{alias}{place}","z.Z"],"#),
        };
        let extra = self.extra(place);
        format!(r#"{extra}{aliases}"name":"{name}{place}",{namespace}"type":"{kind}""#)
    }

    fn extra(&self, place: usize) -> &'static str {
        let options = [
            r#""doc":"é \"\u001f\n/\ud83d\ude00","#,
            r#""connect.parameters":{"z":1.50,"a":[1e7,1e-4,-0,null,9223372036854775807]},"#,
            r#""logicalType":"other","b":true,"#,
            r#""size":3,"doc":"","#,
        ];
        self.rarely(place, 4, 3, &options)
    }

    fn field(&self, place: usize, position: usize, depth: usize) -> String {
        let name = self.pick(place, 5, &["f", "f", "f", "f", "g"]);
        let aliases =
            self.rarely(place, 6, 3, &[r#""aliases":["f0"],"#, r#""aliases":["g1","f1"],"#]);
        let order = self.rarely(place, 7, 4, &[r#""order":"IGNORE","#, r#""order":"ascending","#]);
        let schema = self.schema(place, depth);
        let fitting = [
            ("null", "null"),
            ("int", "1"),
            ("double", "2.50"),
            ("float", "\"NaN\""),
            ("array", "[]"),
            ("string", "\"A\""),
        ];
        let fitting = fitting.iter().find(|(kind, _)| schema.contains(kind)).map_or("0", |it| it.1);
        let default = match self.pick(place, 8, &[0, 0, 0, 1, 1]) {
            1 if !schema.contains("name") => format!(r#""default":{fitting},"#),
            _ => self.rarely(place, 9, 20, &[r#""default":{},"#, r#""default":"A","#]).to_owned(),
        };
        format!(
            r#"{{{default}{aliases}{order}{}"type":{schema},"name":"{name}{position}"}}"#,
            self.extra(place + 1)
        )
    }

    fn schema(&self, place: usize, depth: usize) -> String {
        let child = |index: usize| self.schema(place * 4 + index, depth + 1);
        let primitives = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];
        let primitive = self.pick(place, 10, &primitives);
        let kinds = [0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 6, 6, 7, 7, 7];
        match self.pick(place, 0, &kinds[[10, 0, 0, 0][depth]..[16, 16, 16, 8][depth]]) {
            0 if self.pick(place, 11, &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]) == 1 => {
                format!("\"{}\"", self.pick(place, 12, &["a.T1", "b.c.T1", "T4", "T5"]))
            }
            0 => format!("\"{primitive}\""),
            1 => format!(r#"{{{}"type":"{primitive}"}}"#, self.extra(place)),
            2 => {
                let symbols = self.pick(place, 13, &[r#""A""#, r#""A","B""#, r#""B","C","A""#]);
                let default = self.rarely(place, 14, 3, &[r#","default":"A""#]);
                format!(r#"{{"symbols":[{symbols}]{default},{}}}"#, self.header(place, "enum"))
            }
            3 => format!(
                r#"{{{},"size":{}}}"#,
                self.header(place, "fixed"),
                self.pick(place, 15, &[1, 2])
            ),
            4 => format!(r#"{{"items":{},{}"type":"array"}}"#, child(0), self.extra(place)),
            5 => format!(r#"{{"type":"map","values":{}}}"#, child(0)),
            6 => {
                let branches = (0..self.pick(place, 16, &[1, 2, 2, 3])).map(child);
                let mut branches: Vec<_> = branches.filter(|it| !it.starts_with('[')).collect();
                branches.dedup();
                format!("[{}]", branches.join(","))
            }
            _ => {
                let count = self.pick(place, 17, &[0, 1, 2, 2, 3, 3]);
                let fields: Vec<_> =
                    (0..count).map(|i| self.field(place * 4 + i, i, depth + 1)).collect();
                let kind = self.pick(place, 18, &["record", "record", "record", "error"]);
                format!(r#"{{"fields":[{}],{}}}"#, fields.join(","), self.header(place, kind))
            }
        }
    }
}

fn cases() -> Vec<(String, String)> {
    let mut random = Random(48);
    let mut cases = Vec::new();
    for _ in 0..PAIRS {
        let mut choices: Vec<_> = (0..251).map(|_| random.below(1 << 20)).collect();
        let reader = Generator { choices: &choices }.schema(1, 0);
        for _ in 0..20 {
            choices[random.below(251)] = random.below(1 << 20);
        }
        cases.push((reader, Generator { choices: &choices }.schema(1, 0)));
    }
    let unusual = include_str!("../data/unusual-avro.txt").lines();
    cases.extend(unusual.map(|text| (text.to_owned(), text.to_owned())));
    cases
}

/// The output of `AvroReference`, or `None` if it is not installed.
fn run_java(cases: &[(String, String)]) -> Option<String> {
    let default_target = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target");
    let target =
        PathBuf::from(std::env::var("CARGO_TARGET_DIR").unwrap_or(default_target.to_owned()));
    let tools = target.join("tools/avro");
    if !tools.join("classes/AvroReference.class").exists() {
        return None;
    }
    let mut java = Command::new("java")
        .args(["-XX:TieredStopAtLevel=1", "-cp", "classes:jars/*", "AvroReference"])
        .current_dir(tools)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("java starts");
    let input: String =
        cases.iter().map(|(reader, writer)| format!("{reader}\t{writer}\n")).collect();
    let mut stdin = java.stdin.take().expect("a pipe");
    let output = std::thread::scope(|scope| {
        scope.spawn(move || stdin.write_all(input.as_bytes()).expect("java reads its input"));
        java.wait_with_output().expect("java ends")
    });
    assert!(output.status.success());
    Some(String::from_utf8(output.stdout).expect("UTF-8"))
}

#[test]
fn texts_compatibility_and_data_match_java() {
    let cases = cases();
    let Some(output) = run_java(&cases) else {
        assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "Avro for Java is not installed");
        return println!("not run: install Avro for Java with `ci/tools avro`");
    };
    assert_eq!(output.lines().count(), cases.len());
    let mut differences = Vec::new();
    let (mut compatible, mut incompatible, mut records) = (0, 0, 0);
    for ((reader_text, writer_text), line) in cases.iter().zip(output.lines()) {
        let java: Vec<_> = line.split('\t').collect();
        let [reader, writer] =
            [(reader_text, java[0]), (writer_text, java[1])].map(|(text, expected)| {
                let schema = Schema::parse(SchemaType::Avro, text, &[]);
                if schema.as_ref().map_or("-", Schema::text) != expected {
                    differences.push(format!(
                        "{text}\nours: {:?}\njava: {expected}",
                        schema.as_ref().map(Schema::text)
                    ));
                }
                schema.ok().filter(|_| expected != "-")
            });
        let (Some(reader), Some(writer)) = (reader, writer) else { continue };
        if java[2] != "-" && can_read(&reader, &writer).to_string() != java[2] {
            differences.push(format!("{reader_text}\nreads {writer_text}\njava: {}", java[2]));
        }
        compatible += usize::from(java[2] == "true");
        incompatible += usize::from(java[2] == "false");
        if java[3] != "-" {
            let hex = (0..java[3].len()).step_by(2).map(|at| &java[3][at..at + 2]);
            let body: Vec<_> = hex.map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect();
            match writer.decode(&body) {
                // A random value of a recursive type can be too deep to decode or to parse as JSON.
                Err(service_schemas::Error::LimitExceeded { .. }) => continue,
                json => {
                    assert_eq!(round_trip(&writer, &json.unwrap(), None).0, body, "{writer_text}");
                }
            }
            records += 1;
        }
    }
    differences.sort_by_key(String::len);
    differences.dedup();
    assert!(
        differences.is_empty(),
        "{} differ:\n{}",
        differences.len(),
        differences[..differences.len().min(15)].join("\n\n")
    );
    println!("{compatible} compatible, {incompatible} incompatible, {records} records");
    assert!(compatible.min(incompatible).min(records) > PAIRS / 10);
}

//! `corelog schema`, `produce --schema`, `consume --decode`, and the tutorial.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use security::base64;
use serde_json::{Value, json};
use tests::certificates::CertificateAuthority;
use tests::paths;
use tests::seeded::SeededRng;

use super::http::Registry;
use super::{avro, json_lines, start};
use crate::cli;
use crate::fixture::{Fixture, is_apache_kafka, now_ms};

/// Runs shell commands in a test's directory, with `corelog` set up for its cluster.
pub(super) struct Shell {
    pub(super) dir: PathBuf,
    pub(super) bootstrap: String,
    pub(super) registry: String,
}

impl Shell {
    pub(super) fn new(fixture: &Fixture, registry: &Registry) -> Self {
        let registry = format!("http://127.0.0.1:{}", registry.port);
        Self { dir: fixture.dir.to_path_buf(), bootstrap: fixture.plan.bootstrap(), registry }
    }

    /// Returns the exit code, standard output and standard error.
    pub(super) fn run(&self, script: &str, input: &str) -> (i32, String, String) {
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("corelog() {{ \"$CORELOG\" \"$@\"; }}\n{script}")])
            .current_dir(&self.dir)
            .env("CORELOG", fs::canonicalize(paths::corelog().unwrap()).unwrap())
            .env("CORELOG_BOOTSTRAP", &self.bootstrap)
            .env("CORELOG_REGISTRY", &self.registry);
        let output = cli::output(&mut bash, input);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code().unwrap(), text(&output.stdout), text(&output.stderr))
    }

    #[track_caller]
    pub(super) fn ok(&self, script: &str, input: &str) -> String {
        let (code, output, errors) = self.run(script, input);
        assert_eq!(code, 0, "{script}: {errors}");
        output
    }

    /// Asserts that the script exits with 1 and an error that contains `expected`.
    #[track_caller]
    pub(super) fn fails(&self, script: &str, input: &str, expected: &str) {
        let (code, _, errors) = self.run(script, input);
        assert!(code == 1 && errors.contains(expected), "{script}: {code}: {errors}");
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.join(name), text).unwrap();
    }
}

/// The 16 bytes of the `guid` in a response.
pub(super) fn guid(response: &Value) -> Vec<u8> {
    let hex = response["guid"].as_str().unwrap().replace('-', "");
    u128::from_str_radix(&hex, 16).unwrap().to_be_bytes().to_vec()
}

fn binary(bytes: &[u8]) -> Value {
    json!({ "base64": base64::encode(bytes) })
}

/// Whether `actual` is `expected`, in which `...` stands for any text.
fn matches(expected: &str, actual: &str) -> bool {
    let Some((head, tail)) = expected.split_once("...") else { return expected == actual };
    actual.strip_prefix(head).is_some_and(|rest| {
        (0..=rest.len()).any(|skip| rest.get(skip..).is_some_and(|rest| matches(tail, rest)))
    })
}

#[test]
fn tutorial_commands_print_what_the_tutorial_shows() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("schema-tutorial", "");
    let shell = Shell::new(&fixture, &registry);
    let page = fs::read_to_string(paths::root().join("docs/user/schema-tutorial.md")).unwrap();
    let mut commands = 0;
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("sh", "corelog dev\n") => {}
            ("sh", script) => drop(shell.ok(script, "")),
            (_, session) => {
                for step in format!("\n{}", session.trim_end()).split("\n$ ").skip(1) {
                    let (command, expected) = step.split_once('\n').unwrap_or((step, ""));
                    let (_, actual, _) = shell.run(&format!("exec 2>&1; {command}"), "");
                    assert!(matches(expected, actual.trim_end()), "{command} printed:\n{actual}");
                    commands += 1;
                }
            }
        }
    }
    assert_eq!(commands, 13);
    fixture.finish();
}

#[test]
fn schema_commands_manage_subjects_with_references() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("schema-commands", "");
    let shell = Shell::new(&fixture, &registry);
    let one = |script: &str| json_lines(&shell.ok(script, "")).remove(0);
    let order = |fields: &str| {
        let head = "syntax = \"proto3\"; import \"shop/money.proto\"; message Key { int32 k = 1; }";
        shell.write("order.proto", &format!("{head} message Order {{ {fields} }}"));
    };
    shell.write("money.proto", "syntax = \"proto3\"; message Money { int32 cents = 1; }");
    order("Money price = 1;");
    let register = "corelog schema register orders-value order.proto --json";
    shell.fails(register, "", "corelog schema register shop/money.proto FILE");
    shell.ok("corelog schema register shop/money.proto - --type protobuf < money.proto", "");
    assert_eq!(one("corelog schema check orders-value order.proto --json")["compatible"], true);
    assert_eq!(one(register), json!({ "subject": "orders-value", "version": 1, "id": 2 }));
    assert_eq!(shell.ok("corelog schema list", ""), "orders-value\nshop/money.proto\n");
    assert_eq!(
        one("corelog schema get --id 2 --json")["references"],
        json!([{ "name": "shop/money.proto", "subject": "shop/money.proto", "version": 1 }])
    );
    shell.ok("corelog schema get orders-value 1 > copy.proto", "");
    assert_eq!(shell.ok("corelog schema diff orders-value copy.proto", ""), "no differences\n");

    let line = "{\"price\":{\"cents\":5}}\n";
    shell.ok("corelog produce orders --schema --message Order", line);
    assert_eq!(shell.ok("corelog consume orders --exit", ""), line);
    // With a header, the message indexes follow the GUID.
    let header =
        [&[1][..], &guid(&one("corelog schema get orders-value --json")), &[2, 2]].concat();
    let headers = json!([{ "key": "__value_schema_id", "value": binary(&header) }]);
    let record = json!({ "value": binary(&[10, 2, 8, 5]), "headers": headers });
    shell.ok("corelog produce orders --format json", &record.to_string());
    assert_eq!(shell.ok("corelog consume orders --exit", ""), line.repeat(2));

    order("string price = 1;");
    let (code, output, _) = shell.run("corelog schema check orders-value order.proto --json", "");
    assert!(code == 3 && json_lines(&output)[0]["messages"][0].to_string().contains("price"));
    order("Unknown price = 1;");
    shell.fails("corelog schema check orders-value order.proto", "", "Unknown");
    shell.fails("corelog schema check s money.proto --registry 127.0.0.1:1", "", "cannot reach");
    order("Money price = 1; string note = 2;");
    assert_eq!(one(register)["version"], 2);
    assert!(shell.ok("corelog schema diff orders-value", "").contains("\n+  string note = 2;\n"));

    assert_eq!(one("corelog schema delete orders-value latest --json")["versions"], json!([2]));
    let listed = json_lines(&shell.ok("corelog schema list orders-value --deleted --json", ""));
    assert_eq!(listed.iter().map(|it| it["deleted"] == true).collect::<Vec<_>>(), [false, true]);
    shell.ok("corelog schema delete orders-value 2 --permanent", "");
    shell.fails("corelog schema delete shop/money.proto", "", "42206");
    shell.ok("corelog schema delete orders-value --permanent", "");
    assert_eq!(shell.ok("corelog schema list --deleted", ""), "shop/money.proto\n");
    shell.fails("corelog schema get orders-value", "", "40401");
    fixture.finish();
}

#[test]
fn consume_decodes_what_it_can_and_never_loses_a_record() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("schema-consume", "");
    let shell = Shell::new(&fixture, &registry);
    let value = registry.ok("POST /subjects/t-value/versions", &avro(&["n"]));
    registry.register("t-key", &json!({ "schema": "\"string\"" }));
    shell.ok("corelog topic create t --partitions 1", "");
    let produce = "corelog produce t --schema t-value:1 --key-schema -k = --empty-is-null";
    let lines = "\"a\"={\"n\":1}\n\"b\"=\n\"c\"={\"n\":\"x\"}\n\"d\"={\"n\":4}\n";
    shell.fails(produce, lines, "line 3: value: invalid record at /n");
    let header = binary(&[&[1][..], &guid(&value)].concat());
    let records = [
        json!({ "value": binary(&[4]), "headers": [{ "key": "__value_schema_id", "value": header }] }),
        json!({ "value": "\0\0\0\0\x09unknown id" }),
        json!({ "value": "\0\0\0\0\x01not this schema" }),
        json!({ "value": "text" }),
    ];
    shell.ok("corelog produce t --format json", &records.map(|it| format!("{it}\n")).concat());

    let others = "=\0\0\0\0\x09unknown id\n=\0\0\0\0\x01not this schema\n=text\n";
    let decoded = format!("\"a\"={{\"n\":1}}\n\"b\"=\n={{\"n\":2}}\n{others}");
    let raw = format!("\0\0\0\0\x02\x02a=\0\0\0\0\x01\x02\n\0\0\0\0\x02\x02b=\n=\x04\n{others}");
    let consume = "corelog consume t -k = -n 6 -q";
    for flags in ["", "--decode", "--group g", "--share s --offset earliest"] {
        assert_eq!(shell.ok(&format!("{consume} {flags}"), ""), decoded, "{flags}");
    }
    // A pipe gets the original bytes unless the user names a registry.
    assert_eq!(
        shell.run(&format!("unset CORELOG_REGISTRY; {consume}"), ""),
        (0, raw.clone(), String::new())
    );
    assert_eq!(shell.ok(&format!("{consume} --no-decode"), ""), raw);
    assert_eq!(shell.ok("corelog consume t -n 1 --format raw", ""), "\0\0\0\0\x01\x02");

    let unreachable = format!("{consume} --registry 127.0.0.1:1");
    let (code, output, errors) = shell.run(&unreachable, "");
    assert_eq!((code, &output, errors.matches("cannot reach").count()), (0, &raw, 1));
    shell.fails(&format!("{unreachable} --decode --group h"), "", "cannot reach");
    assert_eq!(shell.ok(&format!("{consume} --group h"), ""), decoded, "no offset was committed");

    let objects = shell.ok("corelog consume t --exit --format json", "");
    assert_eq!(json_lines(&objects)[0]["decoded_value"], json!({ "n": 1 }));
    shell.ok("corelog produce copy --format json", &objects);
    assert_eq!(shell.ok("corelog consume copy -k = --exit --no-decode", ""), raw);
    fixture.finish();
}

#[test]
fn commands_authenticate_over_https() {
    if is_apache_kafka() {
        return;
    }
    let port =
        paths::free_port(&mut SeededRng::new(u64::from(std::process::id()) << 8 | 49)).unwrap();
    let config = super::security::config(port)
        .replace("\"User:admin\"", "\"User:admin\", \"User:registry\"");
    let mut fixture = Fixture::prepare("schema-https", &config);
    let ca = CertificateAuthority::new(&fixture.dir, "ca").unwrap();
    ca.certificate("server").unwrap();
    fs::write(fixture.dir.join("password"), "correct horse").unwrap();
    fs::write(fixture.dir.join("keys.json"), json!({ "keys": [ca.public_key("k")] }).to_string())
        .unwrap();
    fixture.launch();
    let mut shell = Shell::new(&fixture, &Registry::from_log(&fixture.plan.log));
    shell.registry = shell.registry.replace("http:", "https:");
    let claims =
        json!({ "sub": "admin", "iss": "tests", "aud": "corelog", "exp": now_ms() / 1000 + 600 });
    shell.write("token", &format!("{}\n", ca.token("k", &claims).unwrap()));
    shell.write("s.avsc", "\"int\"");

    shell.fails("corelog schema list", "", "cannot reach");
    shell.fails("corelog schema list --ca ca.pem", "", "--registry-user");
    let register =
        "corelog schema register t-value s.avsc --ca ca.pem --user-password-file password";
    shell.fails(&format!("{register} --user alice"), "", "40301");
    shell.ok(&format!("{register} --user admin"), "");
    let bearer = "--registry-ca ca.pem --registry-token-file token";
    shell.ok(&format!("corelog produce t --schema {bearer}"), "7\n");
    let basic = "--registry-ca ca.pem --registry-user admin --registry-password-file password";
    assert_eq!(shell.ok(&format!("corelog consume t --exit --decode {basic}"), ""), "7\n");
    fixture.finish();
}

//! The commands of the balancer. `tests/simulate/balancing` and `tests/balancing` test its moves.

use crate::cli;
use crate::fixture::{Fixture, is_apache_kafka};

fn expect(fixture: &Fixture, command: &str, succeeds: bool, text: &str) {
    let output =
        cli::output(&mut cli::command(&fixture.plan, &Vec::from_iter(command.split(' '))), "");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).to_lowercase();
    assert!(output.status.success() == succeeds && printed.contains(text), "{command}: {printed}");
}

#[test]
fn changes_are_validated_durable_authorized_and_audited() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start_with(
        "balancer-commands",
        "authorization = \"acl\"\nallow-everyone-if-no-acl-found = true\n",
    );
    expect(&fixture, "cluster config --set balancer.mode=fast", false, "off, repair, full");
    expect(
        &fixture,
        "cluster config --broker 1 --set balancer.mode=off",
        false,
        "not to one broker",
    );
    expect(&fixture, "cluster maintenance 9 --for 1h", false, "not registered");
    expect(&fixture, "cluster maintenance 1 --for 1000h", false, "30 days");
    expect(&fixture, "cluster maintenance 1 --for 5h", true, "in maintenance");
    expect(&fixture, "cluster balancer pause", true, "paused");
    fixture.await_log("api=\"AlterBalancer\"");
    expect(&fixture, "acl create --allow User:ANONYMOUS --operation describe --cluster", true, "");

    fixture.kill();
    fixture.launch();
    expect(&fixture, "cluster balancer resume", false, "authoriz");
    expect(&fixture, "cluster maintenance 1 --end", false, "authoriz");
    expect(&fixture, "cluster balancer status", true, "paused (mode full)");
    expect(&fixture, "cluster balancer status", true, "in maintenance for another 5 h");
    fixture.finish();
}

#[test]
fn a_broker_gains_a_directory_and_distinguishes_an_unmounted_one_from_a_replaced_one() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start("log-dirs");
    let restart = |fixture: &mut Fixture, change: &dyn Fn() -> std::io::Result<()>| {
        fixture.kill();
        change().unwrap();
        fixture.launch();
    };
    expect(&fixture, "topic create t -p 1", true, "");
    cli::output(&mut cli::command(&fixture.plan, &["produce", "t"]), "kept\n");
    let [first, second, away] =
        ["", "-second", "-away"].map(|it| format!("{}{it}", fixture.plan.dir.display()));
    fixture.plan.arguments.push(format!("--log-dirs={second},{first}"));
    restart(&mut fixture, &|| Ok(()));
    expect(
        &fixture,
        "cluster log-dirs move --broker 1 --topic t --to /other",
        false,
        "not an online directory",
    );
    expect(
        &fixture,
        &format!("cluster log-dirs move --broker 1 --topic t --to {second}"),
        true,
        "1 replica",
    );
    fixture.await_log("moved a replica within the broker");

    restart(&mut fixture, &|| std::fs::rename(&second, &away));
    expect(&fixture, "cluster health", false, "-second is offline: it has no manifest");
    expect(&fixture, "cluster log-dirs list", true, "offline");
    restart(&mut fixture, &|| std::fs::rename(&away, &second));
    expect(&fixture, "consume t --exit", true, "kept");

    restart(&mut fixture, &|| {
        std::fs::remove_dir_all(&second)?;
        std::fs::create_dir(&second)?;
        std::fs::write(format!("{second}/replacement"), [])
    });
    expect(&fixture, "cluster elect --unclean t:0", true, "");
    expect(&fixture, "cluster log-dirs list --json", true, r#""bytes":0"#);
    fixture.finish();
}

//! The commands of the balancer. `tests/simulate/balancing` and `tests/balancing` test its moves.

use crate::cli;
use crate::fixture::{Fixture, is_apache_kafka};

#[test]
fn changes_are_validated_durable_authorized_and_audited() {
    if is_apache_kafka() {
        return;
    }
    let mut fixture = Fixture::start_with(
        "balancer-commands",
        "authorization = \"acl\"\nallow-everyone-if-no-acl-found = true\n",
    );
    let expect = |fixture: &Fixture, command: &str, succeeds: bool, text: &str| {
        let output =
            cli::output(&mut cli::command(&fixture.plan, &Vec::from_iter(command.split(' '))), "");
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).to_lowercase();
        assert!(
            output.status.success() == succeeds && printed.contains(text),
            "{command}: {printed}"
        );
    };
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

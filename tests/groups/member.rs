//! The client programs that can act as consumer group members.

use tests::programs::Program;

const PYTHON: &str = "members.py";
const JAVA: &str = "GroupMember";
const GO: &str = "member";

/// The clients used to migrate a group between the two protocols. [`crate::migration`] defines the
/// order in which they join.
pub(crate) fn migration_clients() -> [Program; 6] {
    [
        Program::python("confluent-kafka", PYTHON),
        Program::java("java", JAVA, &["classic"]),
        Program::java("java-848", JAVA, &["consumer"]),
        Program::python("confluent-848", PYTHON),
        // These two clients support a common assignor.
        Program::python("aiokafka", PYTHON),
        Program::python("kafka-python", PYTHON),
    ]
}

/// Returns the clients named in `only`, or all clients if it is empty.
pub(crate) fn all(only: &[String]) -> Vec<Program> {
    let mut clients = vec![
        Program::python("confluent-kafka", PYTHON),
        Program::python("confluent-848", PYTHON),
        Program::python("kafka-python", PYTHON),
        Program::python("aiokafka", PYTHON),
        Program::java("java", JAVA, &["classic"]),
        Program::java("java-848", JAVA, &["consumer"]),
        Program::go("franz-go", GO),
        Program::go("sarama", GO),
        Program::node("kafkajs", "kafkajs_member.js"),
        Program::corelog("corelog", "corelog_member.py"),
    ];
    clients.retain(|client| only.is_empty() || only.iter().any(|name| name == client.name));
    clients
}

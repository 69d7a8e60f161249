//! The host and the principal of an ACL are either enforced or rejected.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::create_acls::{AclCreation, CreateAclsRequest, CreateAclsResponse};

use super::requests::code;
use super::{ADMIN, TOPIC, connect, number, start};
use crate::fixture::is_apache_kafka;
use crate::wait::until;
use crate::wire::Server;

fn create_acl(server: &Server, permission_type: i8, principal: &str, host: &str) -> ErrorCode {
    let creation = AclCreation {
        resource_type: number::TOPIC,
        resource_name: TOPIC,
        resource_pattern_type: number::LITERAL,
        principal,
        host,
        operation: number::WRITE,
        permission_type,
    };
    let request = CreateAclsRequest { creations: vec![creation] };
    let response = connect(server, ADMIN).call(Api::CreateAcls, 3, &request);
    response.read::<CreateAclsResponse<'_>>().results[0].error_code
}

#[test]
fn address_ranges_allow_and_deny() {
    let server = start();
    assert_eq!(connect(&server, ADMIN).create(TOPIC, 1, &[]), ErrorCode::None);
    let acls =
        [(number::ALLOW, "127.0.0.16/28"), (number::DENY, "127.0.0.24/30"), (number::DENY, "::/0")];
    for (permission, range) in acls {
        assert_eq!(create_acl(&server, permission, "User:*", range), ErrorCode::None);
    }
    let may_write = |from: &u8| code(&mut connect(&server, *from), Api::Produce) == 0;
    let expected: Vec<u8> = (16..24).chain(28..32).collect();
    until("the ranges apply", || (14..34).filter(may_write).eq(expected.iter().copied()));
}

#[test]
fn acls_that_no_client_can_match_are_rejected() {
    if is_apache_kafka() {
        return;
    }
    let server = start();
    let hosts = ["10.0.0.0/99", "::/129", "localhost", "10.0.0.*", " 10.0.0.1", ""];
    let principals = ["Group:admins", "user:alice", "User:", "*:*"];
    let acls = hosts.map(|host| ("User:*", host)).into_iter();
    for (principal, host) in acls.chain(principals.map(|principal| (principal, "*"))) {
        let created = create_acl(&server, number::DENY, principal, host);
        assert_eq!(created, ErrorCode::InvalidRequest, "{principal} from {host}");
    }
}

//! One request for each API that adds or removes a node, or restores a lost cluster.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};
use protocol::kafka::remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};
use protocol::kafka::restore_tiered_topic::{
    RestoreTieredTopicRequest, RestoreTieredTopicResponse,
};
use protocol::kafka::rotate_cluster_key::{RotateClusterKeyRequest, RotateClusterKeyResponse};
use protocol::kafka::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use protocol::kafka::unregister_controller::{
    UnregisterControllerRequest, UnregisterControllerResponse,
};

use super::call;
use crate::wire::Client;

/// Sends a typical request for `api` and returns its error code.
pub(super) fn code(client: &mut Client, api: Api) -> ErrorCode {
    match api {
        Api::RestoreTieredTopic => {
            let request = RestoreTieredTopicRequest { command: &[] };
            call(client, 0, &request).read::<RestoreTieredTopicResponse<'_>>().error_code
        }
        Api::UnregisterBroker => {
            let request = UnregisterBrokerRequest { broker_id: 999 };
            call(client, 0, &request).read::<UnregisterBrokerResponse<'_>>().error_code
        }
        Api::RotateClusterKey => {
            let request = RotateClusterKeyRequest { validate_only: false };
            call(client, 0, &request).read::<RotateClusterKeyResponse<'_>>().error_code
        }
        Api::UnregisterController => {
            let request = UnregisterControllerRequest { controller_id: 999 };
            call(client, 0, &request).read::<UnregisterControllerResponse<'_>>().error_code
        }
        Api::AddRaftVoter => {
            let request = AddRaftVoterRequest { timeout_ms: 1_000, ..Default::default() };
            call(client, 0, &request).read::<AddRaftVoterResponse<'_>>().error_code
        }
        Api::RemoveRaftVoter => {
            let request = RemoveRaftVoterRequest { voter_id: 999, ..Default::default() };
            call(client, 0, &request).read::<RemoveRaftVoterResponse<'_>>().error_code
        }
        _ => unreachable!("{api} is not in this group"),
    }
}

//! One request for each API that carries client metrics or reports the broker's state.

use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::get_telemetry_subscriptions::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};
use protocol::kafka::inspect::{InspectRequest, InspectResponse};
use protocol::kafka::push_telemetry::{PushTelemetryRequest, PushTelemetryResponse};

use super::call;
use crate::wire::Client;

/// Sends a typical request for `api` and returns its error code.
pub(super) fn code(client: &mut Client, api: Api) -> ErrorCode {
    match api {
        Api::GetTelemetrySubscriptions => {
            let response = call(client, 0, &GetTelemetrySubscriptionsRequest::default());
            response.read::<GetTelemetrySubscriptionsResponse<'_>>().error_code
        }
        Api::PushTelemetry => {
            let response = call(client, 0, &PushTelemetryRequest::default());
            response.read::<PushTelemetryResponse>().error_code
        }
        Api::Inspect => {
            let request = InspectRequest { query: "build", parameters: b"{}" };
            call(client, 0, &request).read::<InspectResponse<'_>>().error_code
        }
        _ => unreachable!("{api} is not in this group"),
    }
}

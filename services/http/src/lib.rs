//! The HTTP server that Corelog's services share: a listener with TLS and limits, authentication of
//! the cluster's users, authorization by the cluster's ACLs, and a bridge to the `client` crate.
//!
//! A service is a client of the cluster, so it runs the same way as a broker's child process, on
//! its own, and against Apache Kafka. It uses two threads, neither of them a shard: a tokio
//! thread for HTTP, and a [`Bridge`] thread that starts when a request first needs the cluster.

mod authentication;
mod authorization;
mod bridge;
mod error;
mod limits;
mod metrics;
mod server;
mod tls;

pub use authentication::{AuthenticationConfig, Caller};
pub use authorization::{AuthorizationConfig, Authorizer, Permissions};
pub use bridge::{Bridge, Session};
pub use error::{ApiError, StartError};
pub use limits::{KeyedPermit, KeyedSemaphore, SignInLimiter, SignInPermit};
pub use metrics::Metrics;
pub use server::{Context, MAX_BODY_BYTES, REQUEST_TIMEOUT, Server, ServerConfig, ServiceBuilder};

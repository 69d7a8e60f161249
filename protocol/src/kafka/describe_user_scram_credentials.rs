//! DescribeUserScramCredentials (key 50): describes users' SCRAM credentials (KIP-554).
//!
//! Supports version 0, flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The DescribeUserScramCredentials request.
    struct DescribeUserScramCredentialsRequest<'a> {
        /// The users; all of them if there is no list, or an empty one.
        users: Option<Vec<UserName<'a>>>, in 0.., capped Entities;
    }

    /// One user in the DescribeUserScramCredentials request.
    struct UserName<'a> {
        /// The name.
        name: &'a str, in 0..;
    }

    /// The DescribeUserScramCredentials response.
    struct DescribeUserScramCredentialsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// The top-level error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// One entry for each user.
        results: Vec<DescribeUserScramCredentialsResult<'a>>, in 0..;
    }

    /// One user in the DescribeUserScramCredentials response.
    struct DescribeUserScramCredentialsResult<'a> {
        /// The user name.
        user: &'a str, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
        /// One entry for each mechanism.
        credential_infos: Vec<CredentialInfo>, in 0..;
    }

    /// One credential.
    struct CredentialInfo {
        /// 1 for SCRAM-SHA-256, 2 for SCRAM-SHA-512.
        mechanism: i8, in 0..;
        /// The PBKDF2 iteration count.
        iterations: i32, in 0..;
    }
}

//! AlterUserScramCredentials (key 51): creates, updates and deletes SCRAM credentials (KIP-554).
//!
//! Supports version 0, which is flexible.

use crate::error_code::ErrorCode;

crate::message! {
    /// The AlterUserScramCredentials request.
    struct AlterUserScramCredentialsRequest<'a> {
        /// The credentials to delete.
        deletions: Vec<ScramCredentialDeletion<'a>>, in 0.., capped Entities;
        /// The credentials to create or update.
        upsertions: Vec<ScramCredentialUpsertion<'a>>, in 0.., capped Entities;
    }

    /// A credential to delete.
    struct ScramCredentialDeletion<'a> {
        /// The user name.
        name: &'a str, in 0..;
        /// 1 for SCRAM-SHA-256, 2 for SCRAM-SHA-512.
        mechanism: i8, in 0..;
    }

    /// A credential to create or update.
    struct ScramCredentialUpsertion<'a> {
        /// The user name.
        name: &'a str, in 0..;
        /// 1 for SCRAM-SHA-256, 2 for SCRAM-SHA-512.
        mechanism: i8, in 0..;
        /// The PBKDF2 iteration count.
        iterations: i32, in 0..;
        /// The salt.
        salt: &'a [u8], in 0..;
        /// The salted password (`SaltedPassword` in RFC 5802).
        salted_password: &'a [u8], in 0..;
    }

    /// The AlterUserScramCredentials response.
    struct AlterUserScramCredentialsResponse<'a> {
        /// The time for which the client is throttled because of a quota violation, in
        /// milliseconds.
        throttle_time_ms: i32, in 0..;
        /// One entry for each user.
        results: Vec<AlterUserScramCredentialsResult<'a>>, in 0..;
    }

    /// One user in the AlterUserScramCredentials response.
    struct AlterUserScramCredentialsResult<'a> {
        /// The user name.
        user: &'a str, in 0..;
        /// The error code, or `NONE` on success.
        error_code: ErrorCode, in 0..;
        /// The error message, if any.
        error_message: Option<&'a str>, in 0..;
    }
}

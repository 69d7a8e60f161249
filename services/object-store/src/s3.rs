//! Amazon S3 and compatible stores.

use std::error::Error as _;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{Error, ObjectStore as _, ObjectStoreExt, RetryConfig};
use runtime::{LIST_PAGE_OBJECTS, ObjectBackend, ObjectError, ObjectFuture, ObjectInfo};

use crate::{Executor, OpenError};

/// The longest error message, in characters. A server may respond with a whole web page.
const MESSAGE_CHARS_MAX: usize = 400;

pub(crate) struct Bucket {
    executor: Executor,
    client: AmazonS3,
    prefix: Path,
}

impl Bucket {
    pub(crate) fn new(bucket: &str, prefix: &str) -> Result<Self, OpenError> {
        let prefix = Path::parse(prefix).map_err(|_invalid| OpenError::Url)?;
        // An error means that a provider is already installed.
        #[expect(deprecated, reason = "the workspace uses ring; see `security::provider`")]
        let _installed = rustls::crypto::ring::default_provider().install_default();
        // The broker retries too, and it reports each failure.
        let retry = RetryConfig {
            max_retries: 3,
            retry_timeout: Duration::from_secs(45),
            ..RetryConfig::default()
        };
        let builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
        // Plain HTTP is used only if the endpoint's URL says so.
        let client = builder.with_allow_http(true).build();
        let client = client.map_err(|error| OpenError::S3(Box::new(error)))?;
        Ok(Self { executor: Executor::start()?, client, prefix })
    }

    fn path(&self, key: &str) -> Path {
        let full = format!("{}/{key}", self.prefix);
        Path::parse(&full).unwrap_or_else(|_invalid| Path::from(full))
    }
}

impl ObjectBackend for Bucket {
    fn put(&self, key: String, pieces: Vec<Bytes>) -> ObjectFuture<()> {
        let (client, path) = (self.client.clone(), self.path(&key));
        self.executor.run(async move {
            let written = client.put(&path, pieces.into_iter().collect()).await;
            written.map(drop).map_err(|error| classify(&error))
        })
    }

    fn get_range(&self, key: String, range: Range<u64>) -> ObjectFuture<Bytes> {
        let (client, path) = (self.client.clone(), self.path(&key));
        self.executor.run(async move {
            match client.get_range(&path, range).await {
                // The object is shorter than expected, which the caller treats as corruption.
                Err(error) if error.to_string().contains("<Code>InvalidRange<") => Ok(Bytes::new()),
                read => read.map_err(|error| classify(&error)),
            }
        })
    }

    fn list(&self, directory: String, after: Option<String>) -> ObjectFuture<Vec<ObjectInfo>> {
        let (client, prefix) = (self.client.clone(), format!("{}/", self.prefix));
        let (directory, after) = (self.path(&directory), after.map(|key| self.path(&key)));
        self.executor.run(async move {
            let objects = match &after {
                Some(after) => client.list_with_offset(Some(&directory), after),
                None => client.list(Some(&directory)),
            };
            let page = objects.take(LIST_PAGE_OBJECTS).map_ok(|object| {
                let key: &str = object.location.as_ref();
                let key = key.strip_prefix(&prefix).unwrap_or(key).to_owned();
                ObjectInfo { key, bytes: object.size }
            });
            page.try_collect().await.map_err(|error| classify(&error))
        })
    }

    fn delete(&self, keys: Vec<String>) -> ObjectFuture<()> {
        let paths: Vec<_> = keys.iter().map(|key| Ok(self.path(key))).collect();
        let client = self.client.clone();
        self.executor.run(async move {
            let mut results = client.delete_stream(stream::iter(paths).boxed());
            while let Some(result) = results.next().await {
                match result.map_err(|error| classify(&error)) {
                    Ok(_) | Err(ObjectError::NotFound) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }
}

/// Converts an error. For listings, the library reports the server's error code only as text.
fn classify(error: &Error) -> ObjectError {
    let text = error.to_string();
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<')).map(|it| it.0);
    let permanent = |problem: &str| {
        let code = code.map(|code| format!(" ({})", shorten(code))).unwrap_or_default();
        ObjectError::Permanent(format!("{problem}{code}"))
    };
    let denied = "the object store denied access: check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY \
                  and the permissions on the bucket";
    match (code, error) {
        (Some("NoSuchBucket" | "InvalidBucketName"), _) => {
            permanent("the bucket does not exist: create it, or check the URL and AWS_ENDPOINT_URL")
        }
        (Some("AuthorizationHeaderMalformed" | "PermanentRedirect"), _) => {
            permanent("the bucket is in another region: check AWS_REGION")
        }
        (Some("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "AccessDenied"), _)
        | (_, Error::PermissionDenied { .. } | Error::Unauthenticated { .. }) => permanent(denied),
        (_, Error::NotFound { .. }) => ObjectError::NotFound,
        _ if text.contains("/latest/api/token") => ObjectError::Retriable(
            "no credentials were found: AWS_ACCESS_KEY_ID is not set, and the instance metadata \
             service does not respond"
                .to_owned(),
        ),
        _ => {
            let cause = std::iter::successors(error.source(), |it| (*it).source()).last();
            ObjectError::Retriable(shorten(&cause.map_or(text.clone(), ToString::to_string)))
        }
    }
}

fn shorten(text: &str) -> String {
    text.chars().take(MESSAGE_CHARS_MAX).map(|it| if it.is_control() { ' ' } else { it }).collect()
}

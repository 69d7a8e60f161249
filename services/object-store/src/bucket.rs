//! Amazon S3 and compatible stores, Google Cloud Storage and Azure Blob Storage.

use std::error::Error as _;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::{ClientConfigKey, Error, GetOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use runtime::{LIST_PAGE_OBJECTS, ObjectBackend, ObjectError, ObjectFuture, ObjectInfo};

use crate::{Executor, OpenError};

/// The longest error message, in characters. A server may respond with a whole web page.
const MESSAGE_CHARS_MAX: usize = 400;
/// How long a download may receive nothing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);
/// The library's time limit covers a whole transfer, so it is replaced by that of
/// [`runtime::ObjectStore`], which depends on the size. Plain HTTP is used only if the endpoint's
/// URL says so.
const CLIENT_OPTIONS: [(ClientConfigKey, &str); 2] =
    [(ClientConfigKey::Timeout, "1day"), (ClientConfigKey::AllowHttp, "true")];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Provider {
    Amazon,
    Google,
    Azure,
}

pub(crate) struct Bucket {
    executor: Executor,
    provider: Provider,
    client: Arc<dyn ObjectStore>,
    prefix: Path,
}

fn client(provider: Provider, bucket: &str) -> Result<Arc<dyn ObjectStore>, Error> {
    // The broker retries too, and it reports each failure.
    let retry = RetryConfig {
        max_retries: 3,
        retry_timeout: Duration::from_secs(45),
        ..RetryConfig::default()
    };
    let options = CLIENT_OPTIONS.into_iter();
    Ok(match provider {
        Provider::Amazon => {
            let builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
            let set = |it: AmazonS3Builder, (key, value)| {
                it.with_config(AmazonS3ConfigKey::Client(key), value)
            };
            Arc::new(options.fold(builder, set).build()?)
        }
        Provider::Google => {
            let builder =
                GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket).with_retry(retry);
            let set = |it: GoogleCloudStorageBuilder, (key, value)| {
                it.with_config(GoogleConfigKey::Client(key), value)
            };
            Arc::new(options.fold(builder, set).build()?)
        }
        Provider::Azure => {
            let builder =
                MicrosoftAzureBuilder::from_env().with_container_name(bucket).with_retry(retry);
            let set = |it: MicrosoftAzureBuilder, (key, value)| {
                it.with_config(AzureConfigKey::Client(key), value)
            };
            Arc::new(options.fold(builder, set).build()?)
        }
    })
}

impl Bucket {
    pub(crate) fn new(provider: Provider, bucket: &str, prefix: &str) -> Result<Self, OpenError> {
        let prefix = Path::parse(prefix).map_err(|_invalid| OpenError::Url)?;
        // An error means that a provider is already installed.
        #[expect(deprecated, reason = "the workspace uses ring; see `security::provider`")]
        let _installed = rustls::crypto::ring::default_provider().install_default();
        let client =
            client(provider, bucket).map_err(|error| OpenError::Client(Box::new(error)))?;
        // TLS and request signing take one core for a few hundred megabytes a second.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Self { executor: Executor::start((cores / 4).clamp(1, 8))?, provider, client, prefix })
    }

    fn path(&self, key: &str) -> Path {
        let full = format!("{}/{key}", self.prefix);
        Path::parse(&full).unwrap_or_else(|_invalid| Path::from(full))
    }
}

impl ObjectBackend for Bucket {
    fn put(&self, key: String, pieces: Vec<Bytes>) -> ObjectFuture<()> {
        let (client, path) = (Arc::clone(&self.client), self.path(&key));
        let provider = self.provider;
        self.executor.run(async move {
            let written = client.put(&path, pieces.into_iter().collect()).await;
            written.map(drop).map_err(|error| classify(provider, &error))
        })
    }

    fn get_range(&self, key: String, range: Range<u64>) -> ObjectFuture<Bytes> {
        let (client, path) = (Arc::clone(&self.client), self.path(&key));
        let provider = self.provider;
        self.executor.run(async move {
            let options = GetOptions { range: Some(range.into()), ..GetOptions::default() };
            let response = match unless_idle(client.get_opts(&path, options)).await? {
                // The object is shorter than expected, which the caller treats as corruption.
                Err(error) if error.to_string().contains("<Code>InvalidRange<") => {
                    return Ok(Bytes::new());
                }
                response => response.map_err(|error| classify(provider, &error))?,
            };
            let mut bytes =
                Vec::with_capacity((response.range.end - response.range.start) as usize);
            let mut body = response.into_stream();
            while let Some(piece) = unless_idle(body.next()).await? {
                bytes.extend_from_slice(&piece.map_err(|error| classify(provider, &error))?);
            }
            Ok(bytes.into())
        })
    }

    fn list(&self, directory: String, after: Option<String>) -> ObjectFuture<Vec<ObjectInfo>> {
        let (client, prefix) = (Arc::clone(&self.client), format!("{}/", self.prefix));
        let (directory, after) = (self.path(&directory), after.map(|key| self.path(&key)));
        let provider = self.provider;
        self.executor.run(async move {
            let objects = match &after {
                Some(after) => client.list_with_offset(Some(&directory), after),
                None => client.list(Some(&directory)),
            };
            // Some tools create an empty object for each directory. No object of a cluster is
            // empty.
            let objects = objects.try_filter(|object| std::future::ready(object.size > 0));
            let page = objects.take(LIST_PAGE_OBJECTS).map_ok(|object| {
                let key: &str = object.location.as_ref();
                let key = key.strip_prefix(&prefix).unwrap_or(key).to_owned();
                ObjectInfo { key, bytes: object.size }
            });
            let page: Vec<ObjectInfo> =
                page.try_collect().await.map_err(|error| classify(provider, &error))?;
            if !page.is_sorted_by(|before, next| before.key < next.key) {
                let message = "the object store does not list keys in order, as a cluster needs";
                return Err(ObjectError::Permanent(message.to_owned()));
            }
            Ok(page)
        })
    }

    fn delete(&self, keys: Vec<String>) -> ObjectFuture<()> {
        let paths: Vec<_> = keys.iter().map(|key| Ok(self.path(key))).collect();
        let client = Arc::clone(&self.client);
        let provider = self.provider;
        self.executor.run(async move {
            let mut results = client.delete_stream(stream::iter(paths).boxed());
            while let Some(result) = results.next().await {
                match result.map_err(|error| classify(provider, &error)) {
                    Ok(_) | Err(ObjectError::NotFound) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }
}

async fn unless_idle<T>(step: impl Future<Output = T>) -> Result<T, ObjectError> {
    tokio::time::timeout(IDLE_TIMEOUT, step).await.map_err(|_elapsed| ObjectError::Timeout)
}

/// Converts an error. For listings, the library reports the server's error code only as text.
fn classify(provider: Provider, error: &Error) -> ObjectError {
    let text = error.to_string();
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<')).map(|it| it.0);
    let permanent = |problem: &str| {
        let code = code.map(|code| format!(" ({})", shorten(code))).unwrap_or_default();
        ObjectError::Permanent(format!("{problem}{code}"))
    };
    let (credentials, endpoint) = match provider {
        Provider::Amazon => ("AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY", "AWS_ENDPOINT_URL"),
        Provider::Google => ("GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_BASE_URL"),
        Provider::Azure => ("AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCOUNT_NAME"),
    };
    let denied = format!(
        "the object store denied access: check {credentials} and the permissions on the bucket"
    );
    match (code, error) {
        (Some("NoSuchBucket" | "InvalidBucketName" | "ContainerNotFound"), _) => permanent(
            &format!("the bucket does not exist: create it, or check the URL and {endpoint}"),
        ),
        (Some("AuthorizationHeaderMalformed" | "PermanentRedirect"), _) => {
            permanent("the bucket is in another region: check AWS_REGION")
        }
        (Some("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "AccessDenied"), _)
        | (
            Some(
                "AuthenticationFailed" | "AuthorizationFailure" | "AuthorizationPermissionMismatch",
            ),
            _,
        )
        | (_, Error::PermissionDenied { .. } | Error::Unauthenticated { .. }) => permanent(&denied),
        (_, Error::InvalidPath { source }) => permanent(&format!(
            "remove the object with this invalid key: {}",
            shorten(&source.to_string())
        )),
        // A proxy in front of the store also responds with 404 while it has no route.
        (None, Error::NotFound { .. }) if matches!(provider, Provider::Amazon) => {
            ObjectError::Retriable(format!("a 404 response is not from S3: check {endpoint}"))
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_404_with_an_s3_error_code_means_that_the_object_is_missing() {
        let classified = |body: &str| {
            classify(Provider::Amazon, &Error::NotFound { path: "a".into(), source: body.into() })
        };
        let missing = classified("<Error><Code>NoSuchKey</Code></Error>");
        assert!(matches!(missing, ObjectError::NotFound), "{missing}");
        let from_proxy = classified("404 page not found");
        assert!(matches!(from_proxy, ObjectError::Retriable(_)), "{from_proxy}");
    }
}

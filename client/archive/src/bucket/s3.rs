//! A bucket in S3, or in a server with its API.

use std::collections::BTreeMap;

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::HttpConnector;
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::Path;
use object_store::{ClientOptions, HeaderMap, ObjectStoreExt};
use url::Url;

use super::https::{Https, SharedClient};
use super::rejection::Rejection;
use super::{Bucket, BucketError, Entry};

/// Allows requests to the machine's metadata address.
const INSTANCE_VARIABLE: &str = "INKFAST_S3_INSTANCE_CREDENTIALS";
/// The sets of variables that provide credentials. If no set is complete, `object_store` asks the metadata address.
const CREDENTIALS: [&[&str]; 4] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];
/// The most entries on a page, and the most pages for one call. S3 returns empty pages while it skips deleted versions.
const PAGE_MAX: usize = 1000;
const PAGES_MAX: usize = 100_000;

pub(super) struct S3 {
    store: AmazonS3,
    /// Builds the store of an upload. These stores share their connections, and have the credentials of `store`.
    uploads: AmazonS3Builder,
    options: ClientOptions,
    prefix: Path,
}

impl S3 {
    /// Configures a bucket from environment variables. Fails with the reason if they cannot work.
    pub(super) fn new(
        bucket: &str,
        prefix: &str,
        variables: &BTreeMap<String, String>,
    ) -> Result<Self, String> {
        // A blank variable counts as unset.
        let variable = |name: &str| {
            variables.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
        };
        let is_on = |name| {
            variable(name)
                .is_some_and(|value| matches!(value.to_lowercase().as_str(), "1" | "true" | "yes"))
        };

        let has_credentials =
            CREDENTIALS.iter().any(|names| names.iter().all(|name| variable(name).is_some()));
        if !has_credentials && !is_on(INSTANCE_VARIABLE) {
            return Err(format!(
                "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or {INSTANCE_VARIABLE}=1 to use \
                 the role of this EC2 instance"
            ));
        }
        check_label("the bucket's name", bucket)?;

        // Pass on each variable that `object_store` knows.
        let allows_http = is_on("AWS_ALLOW_HTTP");
        let mut builder = AmazonS3Builder::new();
        let mut options = ClientOptions::new();
        for name in variables.keys().filter(|name| name.starts_with("AWS_")) {
            if let (Ok(key), Some(value)) = (name.to_lowercase().parse(), variable(name)) {
                check_variable(name, value, allows_http)?;
                match key {
                    AmazonS3ConfigKey::Client(key) => options = options.with_config(key, value),
                    key => builder = builder.with_config(key, value),
                }
            }
        }

        let bundle = variable("AWS_CA_BUNDLE");
        let https = Https::new(bundle)
            .map_err(|error| format!("AWS_CA_BUNDLE={}: {error}", bundle.unwrap_or_default()))?;
        let options = options.with_allow_http(allows_http);
        let upload_client = https.connect(&options).map_err(|error| error.to_string())?;
        let builder = builder
            .with_bucket_name(bucket)
            .with_client_options(options.clone())
            .with_http_connector(https);
        let store = builder.clone().build().map_err(|error| error.to_string())?;

        // Each upload builds a store of its own, to send its checksum. These stores share credentials and connections.
        let uploads = builder
            .with_credentials(store.credentials().clone())
            .with_http_connector(SharedClient(upload_client));
        let prefix = Path::from_url_path(prefix).map_err(|error| error.to_string())?;
        Ok(Self { store, uploads, options, prefix })
    }

    /// Returns a store that sends the `Content-MD5` of an object.
    ///
    /// A bucket with Object Lock requires a checksum, and this is the one that all servers know. Amazon refuses the
    /// header unless it is signed. `object_store` takes extra headers to sign only for a whole store.
    fn store_for_upload(&self, object: &[u8]) -> object_store::Result<AmazonS3> {
        let checksum = BASE64_STANDARD.encode(Md5::digest(object));
        let mut headers = HeaderMap::new();
        headers.insert("content-md5", checksum.parse().expect("Base64 is a valid value"));
        let options = self.options.clone().with_default_headers(headers);
        self.uploads.clone().with_client_options(options).build()
    }

    fn path(&self, path: &str) -> Result<Path, BucketError> {
        Path::parse(format!("{}/{path}", self.prefix))
            .map_err(|error| BucketError::Refused(error.to_string()))
    }
}

#[async_trait]
impl Bucket for S3 {
    fn is_remote(&self) -> bool {
        true
    }

    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), BucketError> {
        let store = self.store_for_upload(&bytes)?;
        store.put(&self.path(path)?, bytes.into()).await?;
        Ok(())
    }

    async fn get(&self, path: &str, bytes_max: usize) -> Result<Option<Bytes>, BucketError> {
        match self.store.get(&self.path(path)?).await {
            Err(error) if rejection(&error).is_some_and(|it| it.code == "NoSuchKey") => Ok(None),
            response => {
                let mut bytes = response?.bytes().await?;
                bytes.truncate(bytes_max);
                Ok(Some(bytes))
            }
        }
    }

    async fn list(
        &self,
        folder: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<Entry>, BucketError> {
        let folder = self.path(folder)?;
        let mut options = PaginatedListOptions {
            // If `after` is the folder `a/`, start after `a/~`, which skips the contents of that folder.
            offset: (!after.is_empty()).then(|| format!("{folder}/{}", after.replace('/', "/~"))),
            delimiter: Some("/".into()),
            max_keys: Some(limit.min(PAGE_MAX)),
            ..PaginatedListOptions::default()
        };
        // A page may have no new entry, so one call can take several pages.
        let mut entries = Vec::new();
        let mut is_sorted = true;
        for _ in 0..PAGES_MAX {
            let listed =
                self.store.list_paginated(Some(&format!("{folder}/")), options.clone()).await;
            let PaginatedListResult { result, page_token } = listed?;
            // Some servers end a listing with an empty token.
            let page_token = page_token.filter(|token| !token.is_empty());

            let folders =
                result.common_prefixes.iter().filter_map(|path| entry_in(&folder, path, None));
            let objects = result
                .objects
                .iter()
                .filter_map(|object| entry_in(&folder, &object.location, Some(object.size)));
            for page in [Vec::from_iter(folders), Vec::from_iter(objects)] {
                is_sorted &= page.is_sorted_by_key(Entry::key);
                // A server that ignores the offset repeats the earlier entries.
                entries.extend(page.into_iter().filter(|entry| entry.key().as_str() > after));
            }

            // If the server does not sort, any later page may have the first entries.
            if page_token.is_none() || (is_sorted && !entries.is_empty()) {
                entries.sort_by_cached_key(Entry::key);
                entries.dedup();
                return Ok(entries);
            }
            // A server that repeats its token would never end the listing.
            if page_token == options.page_token {
                break;
            }
            options.page_token = page_token;
            options.max_keys = Some(PAGE_MAX);
        }
        Err(BucketError::Busy("the server does not end a listing".to_owned()))
    }
}

/// Returns the entry for a path in the listing of a folder.
fn entry_in(folder: &Path, path: &Path, bytes: Option<u64>) -> Option<Entry> {
    // Some tools store an empty object for the folder itself.
    if path == folder {
        return None;
    }
    Some(Entry { name: path.filename()?.to_owned(), bytes })
}

/// Rejects the values at which `object_store` would panic, or fail only after its retries. The error never quotes the
/// value, which may be a secret.
fn check_variable(name: &str, value: &str, allows_http: bool) -> Result<(), String> {
    if name.ends_with("_REGION") {
        return check_label(name, value);
    }
    // A path may contain any character.
    if name.ends_with("_FILE") {
        return Ok(());
    }
    if value.contains(|character: char| character.is_control() || !character.is_ascii()) {
        return Err(format!("{name} contains a line break, or a character outside ASCII"));
    }

    let is_url = name.contains("_ENDPOINT") || name.ends_with("_FULL_URI");
    if !is_url {
        return Ok(());
    }

    match parse_endpoint(value).as_ref().map(Url::scheme) {
        Some("http") if name.starts_with("AWS_ENDPOINT") && !allows_http => {
            Err(format!("{name} is not encrypted: use https://, or set AWS_ALLOW_HTTP=true"))
        }
        Some("http" | "https") => Ok(()),
        _ => Err(format!("{name} is not a valid URL: write it as https://HOST:PORT")),
    }
}

/// Parses a URL that has a scheme and a host, and neither a password nor a character that needs escaping.
fn parse_endpoint(value: &str) -> Option<Url> {
    let is_clean =
        value.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"<>\\^`{|}".contains(&byte));
    if !is_clean || !value.contains("://") {
        return None;
    }
    Url::parse(value).ok().filter(|url| url.has_host() && url.password().is_none())
}

fn check_label(what: &str, text: &str) -> Result<(), String> {
    let is_valid = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    if !is_valid {
        return Err(format!("{what} may contain only letters, digits, dots and dashes"));
    }
    Ok(())
}

impl From<object_store::Error> for BucketError {
    /// Classifies an error by the server's response if it has one, and otherwise by its innermost cause.
    fn from(error: object_store::Error) -> Self {
        let root_cause = causes(&error).last().map(ToString::to_string).unwrap_or_default();
        match (rejection(&error), &error) {
            (Some(rejection), _) => rejection.classify(),
            (None, object_store::Error::InvalidPath { .. }) => Self::Refused(format!(
                "the bucket has a key that no archiver writes: {root_cause}; delete it"
            )),
            (None, _) => {
                Self::Unavailable(format!("{root_cause}; {}", connection_advice(&root_cause)))
            }
        }
    }
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error as &dyn std::error::Error), |it| it.source())
}

fn rejection(error: &object_store::Error) -> Option<&Rejection> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

/// Returns what to do about an error without a response. It looks for the names of `rustls` errors in the text.
fn connection_advice(error: &str) -> &'static str {
    if error.contains("UnknownIssuer") {
        "set AWS_CA_BUNDLE to a PEM file with the CA of the server's certificate"
    } else if error.contains("CaUsedAsEndEntity") {
        "the server needs a certificate that is not a CA's (CA:FALSE)"
    } else if error.contains("InvalidContentType") {
        "the server does not use TLS on this port: check AWS_ENDPOINT_URL"
    } else {
        "check AWS_ENDPOINT_URL and AWS_REGION"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No request is sent.
    #[test]
    fn variables_that_cannot_work_are_rejected_without_quoting_them() {
        let keys = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "hidden")];
        for (changed, expected) in [
            (("AWS_SECRET_ACCESS_KEY", " "), "no credentials"),
            (("AWS_SESSION_TOKEN", "hidden\nx"), "line break"),
            (("AWS_ACCESS_KEY_ID", "\u{201c}hidden"), "outside ASCII"),
            (("AWS_ENDPOINT_URL", "http://localhost"), "AWS_ALLOW_HTTP"),
            (("AWS_ENDPOINT_URL", "localhost:9000"), "not a valid URL"),
            (("AWS_ENDPOINT_URL", "https://id:hidden@localhost"), "not a valid URL"),
            (("AWS_REGION", "eu west"), "only letters"),
            (("AWS_CA_BUNDLE", "/dev/null"), "no PEM certificate"),
        ] {
            let variables =
                keys.into_iter().chain([changed]).map(|it| (it.0.to_owned(), it.1.to_owned()));
            let why = S3::new("bucket", "/", &variables.collect()).err().unwrap();
            assert!(why.contains(expected) && !why.contains("hidden"), "{why}");
        }
    }

    #[test]
    fn errors_of_tls_get_their_own_advice() {
        use rustls::{CertificateError, Error, InvalidMessage};
        for (error, expected) in [
            (Error::from(CertificateError::UnknownIssuer), "AWS_CA_BUNDLE"),
            (Error::from(InvalidMessage::InvalidContentType), "does not use TLS"),
        ] {
            assert!(connection_advice(&error.to_string()).contains(expected), "{error}");
        }
    }
}

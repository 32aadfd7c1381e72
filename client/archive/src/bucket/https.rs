//! The HTTP client for `object_store`.
//!
//! The one that comes with it limits the total time of an upload, which a slow link always exceeds. This one ends a
//! request only when no byte moves. It also keeps the reason of a [rejection](super::rejection).
//!
//! Requests arrive here with their signature, so they are sent unchanged.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector as TcpConnector;
use hyper_util::rt::TokioExecutor;
use inkfast_wire::read_certificates;
use inkfast_wire::sync::Mutex;
use inkfast_wire::{StallTimer, unless_stalled};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use rustls::{ClientConfig, RootCertStore};
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::{Instant, timeout};

use super::rejection::Rejection;
use crate::object::OBJECT_BYTES_MAX;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a transfer may make no progress before it fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a server may take to prepare a page of a listing.
const LISTING_TIMEOUT: Duration = Duration::from_secs(300);
/// Socket buffers hide the progress of up to this many bytes of an upload. The timeout is extended by the time that
/// these bytes take at the following rate, in bytes per second.
const BUFFERED_BYTES_MAX: usize = 4 << 20;
const BUFFERED_RATE: usize = 32 << 10;
const FRAME_BYTES: usize = 16 << 10;

/// Creates clients that trust certain CAs.
#[derive(Debug)]
pub(super) struct Https(ClientConfig);

/// Hands out an existing client, so that several stores share its connections.
#[derive(Debug)]
pub(super) struct SharedClient(pub(super) HttpClient);

#[derive(Debug)]
struct Service(Client<HttpsConnector<TcpConnector>, Upload>);

/// The body of a request, which notes when the connection takes a part.
struct Upload {
    rest: Bytes,
    moved_at: Arc<Mutex<Instant>>,
}

impl Https {
    /// Trusts the CAs in a PEM file, or else the public ones.
    pub(super) fn new(ca_file: Option<&str>) -> Result<Self, Box<dyn std::error::Error>> {
        let mut roots = RootCertStore::empty();
        match ca_file {
            Some(file) => {
                for certificate in read_certificates(file.as_ref())? {
                    roots.add(certificate)?;
                }
            }
            None => roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned()),
        }

        let config = ClientConfig::builder_with_provider(Arc::new(inkfast_wire::crypto_provider()));
        let config = config.with_safe_default_protocol_versions()?;
        Ok(Self(config.with_root_certificates(roots).with_no_client_auth()))
    }
}

impl HttpConnector for Https {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut tcp = TcpConnector::new();
        // The TCP connector would otherwise refuse `https` URLs. The TLS connector checks the scheme instead.
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));

        let tls = HttpsConnectorBuilder::new().with_tls_config(self.0.clone());
        let tls = match options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() {
            Some("true") => tls.https_or_http(),
            _ => tls.https_only(),
        };
        let connector = tls.enable_http1().wrap_connector(tcp);
        Ok(HttpClient::new(Service(Client::builder(TokioExecutor::new()).build(connector))))
    }
}

impl HttpConnector for SharedClient {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}

#[async_trait]
impl HttpService for Service {
    /// Sends a request, and receives the whole response. A status other than success is an error.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let request_body = body.collect().await?.to_bytes();
        let session_token = head.headers.get("x-amz-security-token").cloned();
        let query = head.uri.query().unwrap_or_default();
        let is_listing = query.contains("list-type=");
        let has_offset = query.contains("start-after=");

        // Socket buffers hide the progress of an upload, so allow extra time for them to drain.
        let extra_seconds = request_body.len().min(BUFFERED_BYTES_MAX) / BUFFERED_RATE;
        let stall_timeout = if is_listing { LISTING_TIMEOUT } else { STALL_TIMEOUT };
        let stall_timeout = stall_timeout + Duration::from_secs(extra_seconds as u64);

        // The upload updates `moved_at` whenever the connection takes a part of the body.
        let moved_at = Arc::new(Mutex::new(Instant::now()));
        let upload = Upload { rest: request_body, moved_at: Arc::clone(&moved_at) };
        // The empty body is a placeholder, which `map` replaces.
        let request = HttpRequest::from_parts(head, Bytes::new().into()).map(|_| upload);
        let expires_at = || StallTimer::start(stall_timeout, *moved_at.lock()).expires_at(None);
        let response = unless_stalled(pin!(self.0.request(request)), expires_at).await;
        let response = response.ok_or_else(|| stalled(stall_timeout))?;
        let (mut head, body) = response.map_err(failure)?.into_parts();
        let body = download(body).await?;

        let token = session_token.as_ref().and_then(|token| token.to_str().ok());
        let rejection = || failure(Rejection::new(head.status.as_u16(), &body, token));
        if !head.status.is_success() {
            return Err(rejection());
        }
        if is_listing {
            // `object_store` would parse any other XML or HTML page as an empty listing.
            let ListingBody::ListBucketResult(listing) =
                quick_xml::de::from_reader(&body[..]).map_err(|_| rejection())?;
            if listing.is_truncated && !listing.can_continue(has_offset) {
                return Err(failure(Rejection::cut_short()));
            }
        }

        // Set the length, because the header is missing if a proxy has sent the body in chunks.
        head.headers.insert("content-length", body.len().into());
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// The body of a listing. The variant is the name of its root element.
#[derive(Deserialize)]
enum ListingBody {
    ListBucketResult(Listing),
}

/// The elements of a listing that tell whether and how it continues.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Listing {
    is_truncated: bool,
    next_continuation_token: String,
    start_after: Option<IgnoredAny>,
    contents: Vec<IgnoredAny>,
    common_prefixes: Vec<IgnoredAny>,
}

impl Listing {
    /// Without a token, a listing can continue only after its last key, and only if the server supports that.
    const fn can_continue(&self, has_offset: bool) -> bool {
        let has_last_key = !self.contents.is_empty() || !self.common_prefixes.is_empty();
        let ignores_offset = has_offset && self.start_after.is_none();
        !self.next_continuation_token.is_empty() || (has_last_key && !ignores_offset)
    }
}

/// Receives a body. Stops early once it exceeds the maximum size of an object.
async fn download<B>(mut body: B) -> Result<Vec<u8>, HttpError>
where
    B: Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin,
{
    let announced_bytes = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let mut bytes = Vec::with_capacity(announced_bytes.min(OBJECT_BYTES_MAX));
    while bytes.len() <= OBJECT_BYTES_MAX {
        let received = timeout(STALL_TIMEOUT, body.frame()).await;
        let Some(frame) = received.map_err(|_| stalled(STALL_TIMEOUT))? else { break };
        // A frame without data holds HTTP trailers, which are not needed.
        if let Ok(data) = frame.map_err(failure)?.into_data() {
            bytes.extend_from_slice(&data);
        }
    }
    Ok(bytes)
}

fn stalled(limit: Duration) -> HttpError {
    let why = format!("timed out: no byte has moved for {} s", limit.as_secs());
    failure(std::io::Error::new(std::io::ErrorKind::TimedOut, why))
}

/// Returns an error that `object_store` does not retry, because the archive has its own retries.
fn failure(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, error)
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        *self.moved_at.lock() = Instant::now();
        let bytes = self.rest.len().min(FRAME_BYTES);
        Poll::Ready((bytes > 0).then(|| Ok(Frame::data(self.rest.split_to(bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}

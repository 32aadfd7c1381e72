//! The rules that Amazon documents for a request to S3. Garage and MinIO enforce only some of them.
//!
//! This code shares nothing with the client's signer. The bucket counts as one with Object Lock.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use md5::{Digest, Md5};
use ring::digest::{SHA256, digest};
use ring::hmac;
use time::format_description::well_known::Iso8601;
use time::{Duration, OffsetDateTime};

pub(super) const KEY: &str = "GK000000000000000000000001";
pub(super) const SECRET: &str = "1111111111111111111111111111111111111111111111111111111111111111";
pub(super) const REGION: &str = "home";

const CLOCK_SKEW_MAX: Duration = Duration::minutes(15);
const KEY_BYTES_MAX: usize = 1024;

/// The status and the code of Amazon's error response.
#[derive(Debug)]
pub(super) struct Violation {
    pub(super) status: u16,
    pub(super) code: &'static str,
}

struct Request<'a> {
    method: &'a str,
    /// The decoded path, which begins with the bucket's name.
    path: String,
    query: BTreeMap<String, String>,
    /// The names are in lower case.
    headers: BTreeMap<String, &'a str>,
    body: &'a [u8],
}

/// Fails if Amazon would refuse a request.
pub(super) fn check(head: &str, body: &[u8]) -> Result<(), Violation> {
    let request = Request::parse(head, body);
    request.check_signature()?;
    request.check_checksums()?;
    request.check_operation()
}

impl<'a> Request<'a> {
    fn parse(head: &'a str, body: &'a [u8]) -> Self {
        let mut lines = head.trim_end().lines();
        let mut words = lines.next().unwrap().split(' ');
        let method = words.next().unwrap();
        let target = words.next().unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut headers = BTreeMap::new();
        for line in lines {
            let (name, value) = line.split_once(':').unwrap();
            let earlier = headers.insert(name.to_lowercase(), value.trim());
            assert!(earlier.is_none(), "the header {name} is repeated");
        }
        let query = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        Self { method, path: decode_path(path), query, headers, body }
    }

    /// Returns an empty text for a missing header.
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).copied().unwrap_or_default()
    }

    /// Returns a field of the header `Authorization`.
    fn authorization(&self, name: &str) -> &str {
        let fields =
            self.header("authorization").strip_prefix("AWS4-HMAC-SHA256 ").unwrap_or_default();
        let prefix = format!("{name}=");
        fields.split(',').find_map(|field| field.trim().strip_prefix(&prefix)).unwrap_or_default()
    }

    fn check_signature(&self) -> Result<(), Violation> {
        let signed = Vec::from_iter(self.authorization("SignedHeaders").split(';'));
        for name in self.headers.keys().map(String::as_str) {
            if ["host", "content-md5", "content-type"].contains(&name) || name.starts_with("x-amz-")
            {
                require(signed.contains(&name), 403, "AccessDenied")?;
            }
        }
        let time = self.header("x-amz-date");
        let is_recent = OffsetDateTime::parse(time, &Iso8601::DEFAULT)
            .is_ok_and(|time| (OffsetDateTime::now_utc() - time).abs() <= CLOCK_SKEW_MAX);
        require(is_recent, 403, "RequestTimeTooSkewed")?;
        let scope = format!("{}/{REGION}/s3/aws4_request", &time[..8]);
        let has_scope = self.authorization("Credential") == format!("{KEY}/{scope}");
        require(has_scope && signed.is_sorted(), 400, "AuthorizationHeaderMalformed")?;

        let hash = hex(digest(&SHA256, self.canonical_form(&signed).as_bytes()).as_ref());
        let mut key = format!("AWS4{SECRET}").into_bytes();
        for part in scope.split('/') {
            key = sign(&key, part);
        }
        let signature = hex(&sign(&key, &format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{hash}")));
        require(self.authorization("Signature") == signature, 403, "SignatureDoesNotMatch")
    }

    fn canonical_form(&self, signed: &[&str]) -> String {
        let path = Vec::from_iter(self.path.split('/').map(encode));
        let query =
            self.query.iter().map(|(name, value)| format!("{}={}", encode(name), encode(value)));
        let headers = signed.iter().map(|name| format!("{name}:{}\n", self.header(name)));
        [
            self.method,
            &path.join("/"),
            &Vec::from_iter(query).join("&"),
            &String::from_iter(headers),
            &signed.join(";"),
            self.header("x-amz-content-sha256"),
        ]
        .join("\n")
    }

    fn check_checksums(&self) -> Result<(), Violation> {
        let sha256 = digest(&SHA256, self.body);
        let checksums = [
            ("content-md5", BASE64_STANDARD.encode(Md5::digest(self.body))),
            ("x-amz-checksum-sha256", BASE64_STANDARD.encode(sha256)),
        ];
        let mut has_checksum = false;
        for (name, expected) in checksums {
            if let Some(found) = self.headers.get(name) {
                require(*found == expected, 400, "BadDigest")?;
                has_checksum = true;
            }
        }
        require(has_checksum || self.method != "PUT", 400, "InvalidRequest")?;
        let signed_hash = self.header("x-amz-content-sha256");
        let is_right = signed_hash == "UNSIGNED-PAYLOAD" || signed_hash == hex(sha256.as_ref());
        require(is_right, 400, "XAmzContentSHA256Mismatch")
    }

    /// Allows only the three operations for which the manual asks for permissions.
    fn check_operation(&self) -> Result<(), Violation> {
        let key = self.path.splitn(3, '/').nth(2).unwrap_or_default();
        require(key.len() <= KEY_BYTES_MAX, 400, "KeyTooLongError")?;
        require(!self.headers.contains_key("transfer-encoding"), 501, "NotImplemented")?;
        match self.method {
            "GET" if key.is_empty() && self.query.contains_key("list-type") => self.check_listing(),
            "GET" if !key.is_empty() && self.query.is_empty() => Ok(()),
            "PUT" if !key.is_empty() && self.query.is_empty() => {
                require(self.headers.contains_key("content-length"), 411, "MissingContentLength")
            }
            _ => Err(Violation { status: 403, code: "AccessDenied" }),
        }
    }

    fn check_listing(&self) -> Result<(), Violation> {
        for (name, value) in &self.query {
            let is_valid = match name.as_str() {
                "list-type" => value == "2",
                "continuation-token" => !value.is_empty(),
                "max-keys" => value.parse::<i32>().is_ok_and(|keys| keys >= 0),
                "delimiter" | "prefix" | "start-after" => true,
                _ => false,
            };
            require(is_valid, 400, "InvalidArgument")?;
        }
        Ok(())
    }
}

fn require(holds: bool, status: u16, code: &'static str) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { status, code }) }
}

fn sign(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes a path like the value of a form, because S3 also takes a `+` in it for a space.
fn decode_path(path: &str) -> String {
    let form = format!("path={}", path.replace('&', "%26"));
    let (_, path) = form_urlencoded::parse(form.as_bytes()).next().unwrap();
    path.into_owned()
}

/// Escapes all but the unreserved characters of a URI.
fn encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

//! A response that is no success: the server's reason, and what to do about it.

use std::fmt;

use serde::Deserialize;

use super::BucketError;

const MESSAGE_CHARS_MAX: usize = 300;
/// The codes with which Ceph and MinIO report that a quota is reached.
const FULL_CODES: [&str; 2] = ["QuotaExceeded", "XMinioAdminBucketQuotaExceeded"];
/// The codes after which a retry can succeed, whatever their status is.
const TEMPORARY_CODES: [&str; 8] = [
    "BadDigest",
    "IDPCommunicationError",
    "IncompleteBody",
    "InternalError",
    "RequestLimitExceeded",
    "RequestTimeout",
    "SlowDown",
    "TooManyRequestsException",
];

/// The body of a response may quote the request with its session token, so only its code and its message are kept.
#[derive(Debug)]
pub(super) struct Rejection {
    status: u16,
    pub(super) code: String,
    message: String,
}

/// The XML body of an error. S3 has the code and the message at the top, and STS has them in an element `Error`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ErrorBody {
    code: String,
    message: String,
    error: Option<Box<Self>>,
}

impl Rejection {
    /// Extracts the code and the message from an XML response, and redacts the session token in them.
    pub(super) fn new(status: u16, body: &[u8], token: Option<&str>) -> Self {
        // A body that is not XML, such as the error page of a proxy, leaves only the status.
        let mut body: ErrorBody = quick_xml::de::from_reader(body).unwrap_or_default();
        if let Some(inner) = body.error.take() {
            body = *inner;
        }

        let redact = |text: String| {
            let text = token.map_or_else(|| text.clone(), |token| text.replace(token, "..."));
            text.replace(char::is_control, " ").chars().take(MESSAGE_CHARS_MAX).collect()
        };
        Self { status, code: redact(body.code), message: redact(body.message) }
    }

    /// Returns the error for a listing that can be continued in no way.
    pub(super) fn cut_short() -> Self {
        let message = "the listing is incomplete, and the server must support ListObjectsV2";
        Self { status: 200, code: "IsTruncated".to_owned(), message: message.to_owned() }
    }

    /// Decides whether a retry can help, and adds advice where the code or the message tells the cause.
    pub(super) fn classify(&self) -> BucketError {
        if self.is_full() {
            return BucketError::Refused(format!(
                "the bucket is full: free some space, or raise its quota ({self})"
            ));
        }
        if self.is_temporary() {
            return BucketError::Busy(self.to_string());
        }

        let message = self.message.to_lowercase();
        let mentions_any = |phrases: &[&str]| phrases.iter().any(|phrase| message.contains(phrase));
        let advice = match (self.status, self.code.as_str()) {
            // The response has no error code of S3.
            (200..=299 | 404, "") => {
                return BucketError::Unavailable(format!(
                    "the response is not one of S3 ({self}); check AWS_ENDPOINT_URL"
                ));
            }
            (_, "NoSuchBucket") => "the bucket does not exist: create it, or correct the URL",
            (301, _) | (_, "AuthorizationHeaderMalformed") => "the region is wrong: set AWS_REGION",
            (_, "ExpiredToken" | "InvalidToken") => {
                "the session token has expired or is not valid: renew it"
            }
            (_, "InvalidObjectState") => {
                "the object is in a storage class that must be thawed first"
            }
            (_, code) if code == "RequestTimeTooSkewed" || mentions_any(&["date is too old"]) => {
                "the clocks of this machine and the server differ: synchronize them"
            }
            (_, code)
                if ["InvalidAccessKeyId", "SignatureDoesNotMatch"].contains(&code)
                    || mentions_any(&["invalid signature", "no such key"]) =>
            {
                "the credentials were rejected: check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            }
            (401 | 403, _)
                if message.is_empty() || mentions_any(&["access denied", "not allowed"]) =>
            {
                "the credentials were rejected: check their permissions for the bucket"
            }
            _ => "the server has refused the request",
        };

        // A wrong region, bucket or credential fails every time. After `Rejected`, a program may still retry.
        let is_permanent = matches!(self.status, 301 | 401 | 403)
            || ["NoSuchBucket", "AuthorizationHeaderMalformed", "ExpiredToken", "InvalidToken"]
                .contains(&self.code.as_str());
        let to_error = if is_permanent { BucketError::Refused } else { BucketError::Rejected };
        to_error(format!("{advice} ({self})"))
    }

    fn is_full(&self) -> bool {
        self.status == 507 || FULL_CODES.contains(&self.code.as_str())
    }

    fn is_temporary(&self) -> bool {
        // KMS and STS throttle with the status 400, and with codes such as `KMS.ThrottlingException`.
        let is_throttled = self.code.contains("Throttl");
        is_throttled
            || TEMPORARY_CODES.contains(&self.code.as_str())
            || matches!(self.status, 307 | 408 | 409 | 429 | 500 | 502..)
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "status {}", self.status)?;
        if !self.code.is_empty() {
            write!(f, " {}", self.code)?;
        }
        if !self.message.is_empty() {
            write!(f, ": {}", self.message)?;
        }
        Ok(())
    }
}

impl std::error::Error for Rejection {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_of_the_server_is_passed_on_without_the_token() {
        for (status, code, message, expected) in [
            (
                403,
                "AccessDenied",
                "Bucket size quota is reached",
                "Refused(\"the server has refused",
            ),
            (403, "RequestTimeTooSkewed", "too large", "Refused(\"the clocks"),
            (400, "InvalidRequest", "Bad request: Date is too old", "Rejected(\"the clocks"),
            (400, "ThrottlingException", "rate exceeded", "Busy("),
            (400, "KMS.ThrottlingException", "rate exceeded", "Busy("),
            (400, "KMS.DisabledException", "the key is disabled", "Rejected("),
            (507, "XMinioStorageFull", "no free space", "Refused(\"the bucket is full"),
            (403, "QuotaExceeded", "", "Refused(\"the bucket is full"),
            (400, "ExpiredToken", "expired", "Refused("),
            (403, "InvalidObjectState", "not valid", "must be thawed"),
            (403, "AccessDenied", "Access Denied", "their permissions"),
            (301, "PermanentRedirect", "use another endpoint", "Refused(\"the region is wrong"),
            (400, "RequestTimeout", "idle", "Busy("),
            (503, "SlowDown", "reduce your rate", "Busy("),
        ] {
            let body = format!(
                "<Error><Code>{code}</Code><Message>{message} hidden</Message><Token>hidden</Token></Error>"
            );
            let error =
                format!("{:?}", Rejection::new(status, body.as_bytes(), Some("hidden")).classify());
            assert!(error.contains(expected) && error.contains(message), "{error}");
            assert!(!error.contains("hidden") && !error.contains("AWS_ACCESS_KEY_ID"), "{error}");
        }
    }

    #[test]
    fn the_error_of_sts_is_nested() {
        let body = "<ErrorResponse><Error><Code>Denied</Code><Message>&quot;a&quot;</Message></Error></ErrorResponse>";
        let Rejection { code, message, .. } = Rejection::new(403, body.as_bytes(), None);
        assert_eq!([code, message], ["Denied", "\"a\""]);
    }
}

//! Classifies a failed etcd request: whether it may have been executed, and whether to try another
//! server.

use etcd_client::Error;

use crate::store::StoreError;

/// Meaning of a failed request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ErrorClass {
    /// The request was not executed. Another server may accept it.
    NotSent(String),
    /// The request may have been executed.
    Doubtful(String),
    /// No answer in time. If the request was sent, it may have been executed.
    Silent { was_sent: bool, why: String },
    /// etcd refused our user or token. One new login may help.
    Auth(String),
    /// The request was not executed, and other servers would also refuse it.
    Final(StoreError),
}

// Numbers of the gRPC status codes, because tonic's type is not available here.
const UNAUTHENTICATED: i32 = 16;
const UNAVAILABLE: i32 = 14;
const DATA_LOSS: i32 = 15;
const NOT_FOUND: i32 = 5;
const PERMISSION_DENIED: i32 = 7;
const RESOURCE_EXHAUSTED: i32 = 8;
const OUT_OF_RANGE: i32 = 11;
const INVALID_ARGUMENT: i32 = 3;
const ALREADY_EXISTS: i32 = 6;
const FAILED_PRECONDITION: i32 = 9;
const UNIMPLEMENTED: i32 = 12;

impl ErrorClass {
    /// Creates the outcome of an attempt without an answer. The time of the attempt is not
    /// mentioned, because it is only a part of the request's timeout.
    pub fn silent(url: &str, was_sent: bool) -> Self {
        Self::Silent { was_sent, why: format!("{url} did not answer") }
    }
}

/// Classifies an error of etcd-client.
pub(crate) fn outcome(error: &Error) -> ErrorClass {
    match error {
        Error::GRpcStatus(status) => by_status(status.code() as i32, &with_causes(status.message(), status)),
        Error::LeaseKeepAliveError(why) if why.contains("not found") => {
            ErrorClass::Final(StoreError::LeaseGone)
        }
        Error::InvalidArgs(why) => ErrorClass::Final(StoreError::Settings(why.clone())),
        Error::InvalidUri(why) => ErrorClass::Final(StoreError::Settings(why.to_string())),
        Error::EndpointError(why) => ErrorClass::NotSent(why.clone()),
        Error::TransportError(why) => ErrorClass::Doubtful(with_causes(&why.to_string(), why)),
        other => ErrorClass::Doubtful(other.to_string()),
    }
}

/// Adds the causes of an error, because they show the real problem: a refused connection, a
/// certificate, a name.
fn with_causes(first: &str, error: &dyn std::error::Error) -> String {
    let mut text = first.to_owned();
    let mut cause = error.source();
    while let Some(error) = cause {
        let next = error.to_string();
        // Skip a cause that only repeats the text before.
        if !text.contains(&next) && next != "transport error" {
            text.push_str(": ");
            text.push_str(&next);
        }
        cause = error.source();
    }
    text
}

fn by_status(code: i32, message: &str) -> ErrorClass {
    let text = message.to_owned();
    match code {
        UNAUTHENTICATED | PERMISSION_DENIED => ErrorClass::Auth(text),
        INVALID_ARGUMENT if is_about_login(message) => ErrorClass::Auth(text),
        NOT_FOUND if message.contains("lease not found") => ErrorClass::Final(StoreError::LeaseGone),
        RESOURCE_EXHAUSTED if message.contains("space exceeded") => ErrorClass::Final(StoreError::NoSpace),
        OUT_OF_RANGE if message.contains("compacted") => ErrorClass::Final(StoreError::Gap(text)),
        // A damaged or overloaded member does not execute the request, but other members may.
        DATA_LOSS => ErrorClass::NotSent(text),
        RESOURCE_EXHAUSTED if message.contains("too many requests") => ErrorClass::NotSent(text),
        // The code depends on the version of etcd, for example if a learner refuses a request.
        UNAVAILABLE | FAILED_PRECONDITION if was_not_executed(message) => ErrorClass::NotSent(text),
        INVALID_ARGUMENT | NOT_FOUND | ALREADY_EXISTS | FAILED_PRECONDITION | OUT_OF_RANGE
        | RESOURCE_EXHAUSTED | UNIMPLEMENTED => ErrorClass::Final(StoreError::Refused(text)),
        _ => ErrorClass::Doubtful(text),
    }
}

/// True for failed connections, and for errors that etcd returns before it executes a request.
fn was_not_executed(message: &str) -> bool {
    [
        "connect error",
        "no leader",
        "not capable",
        "not supported for learner",
        "dns error",
        "error trying to connect",
    ]
    .iter()
    .any(|known| message.contains(known))
}

fn is_about_login(message: &str) -> bool {
    ["user name is empty", "authentication failed", "auth store is old", "user name not found"]
        .iter()
        .any(|known| message.contains(known))
}

/// True if authentication is disabled in etcd.
pub(crate) fn is_auth_disabled(error: &Error) -> bool {
    matches!(error, Error::GRpcStatus(status) if status.message().contains("authentication is not enabled"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_that_never_left_count_as_not_sent() {
        assert!(matches!(by_status(14, "tcp connect error"), ErrorClass::NotSent(_)));
        assert!(matches!(by_status(14, "etcdserver: no leader"), ErrorClass::NotSent(_)));
        // A voter accepts this request.
        for code in [14, 9] {
            let learner = by_status(code, "etcdserver: rpc not supported for learner");
            assert!(matches!(learner, ErrorClass::NotSent(_)), "{code}");
        }
        for message in ["etcdserver: request timed out", "etcdserver: leader changed", "transport is closing"]
        {
            assert!(matches!(by_status(14, message), ErrorClass::Doubtful(_)), "{message}");
        }
        assert!(matches!(by_status(1, "Timeout expired"), ErrorClass::Doubtful(_)));
        assert!(matches!(by_status(2, "transport error"), ErrorClass::Doubtful(_)));
    }

    #[test]
    fn a_cause_is_told_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("{0}")]
        struct LayeredError(&'static str, #[source] Option<Box<LayeredError>>);
        let refused = "Connection refused (os error 111)";
        let cause = LayeredError("transport error", Some(Box::new(LayeredError(refused, None))));
        let told = with_causes(refused, &LayeredError(refused, Some(Box::new(cause))));
        assert_eq!(told, refused);
    }

    #[test]
    fn refusals_are_told_apart() {
        // F85, P040
        assert_eq!(
            by_status(8, "etcdserver: mvcc: database space exceeded"),
            ErrorClass::Final(StoreError::NoSpace)
        );
        assert_eq!(
            by_status(5, "etcdserver: requested lease not found"),
            ErrorClass::Final(StoreError::LeaseGone)
        );
        assert!(matches!(by_status(16, "etcdserver: invalid auth token"), ErrorClass::Auth(_)));
        assert!(matches!(by_status(3, "etcdserver: user name is empty"), ErrorClass::Auth(_)));
        assert!(matches!(
            by_status(3, "etcdserver: request is too large"),
            ErrorClass::Final(StoreError::Refused(_))
        ));
    }
}

//! Classifies a failed etcd request: whether it may have been executed, and whether to try another
//! server.

use etcd_client::Error;
use tonic::Code;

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
        Error::GRpcStatus(status) => by_status(status.code(), &with_causes(status.message(), status)),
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

fn by_status(code: Code, message: &str) -> ErrorClass {
    let text = message.to_owned();
    match code {
        Code::Unauthenticated | Code::PermissionDenied => ErrorClass::Auth(text),
        Code::InvalidArgument if is_about_login(message) => ErrorClass::Auth(text),
        Code::NotFound if message.contains("lease not found") => ErrorClass::Final(StoreError::LeaseGone),
        Code::ResourceExhausted if message.contains("space exceeded") => {
            ErrorClass::Final(StoreError::NoSpace)
        }
        Code::OutOfRange if message.contains("compacted") => ErrorClass::Final(StoreError::Gap(text)),
        // A damaged or overloaded member does not execute the request, but other members may.
        Code::DataLoss => ErrorClass::NotSent(text),
        Code::ResourceExhausted if message.contains("too many requests") => ErrorClass::NotSent(text),
        // The code depends on the version of etcd, for example if a learner refuses a request.
        Code::Unavailable | Code::FailedPrecondition if was_not_executed(message) => {
            ErrorClass::NotSent(text)
        }
        Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::ResourceExhausted
        | Code::Unimplemented => ErrorClass::Final(StoreError::Refused(text)),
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
        assert!(matches!(by_status(Code::Unavailable, "tcp connect error"), ErrorClass::NotSent(_)));
        assert!(matches!(by_status(Code::Unavailable, "etcdserver: no leader"), ErrorClass::NotSent(_)));
        // A voter accepts this request.
        for code in [Code::Unavailable, Code::FailedPrecondition] {
            let learner = by_status(code, "etcdserver: rpc not supported for learner");
            assert!(matches!(learner, ErrorClass::NotSent(_)), "{code}");
        }
        for message in ["etcdserver: request timed out", "etcdserver: leader changed", "transport is closing"]
        {
            assert!(matches!(by_status(Code::Unavailable, message), ErrorClass::Doubtful(_)), "{message}");
        }
        assert!(matches!(by_status(Code::Cancelled, "Timeout expired"), ErrorClass::Doubtful(_)));
        assert!(matches!(by_status(Code::Unknown, "transport error"), ErrorClass::Doubtful(_)));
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
            by_status(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
            ErrorClass::Final(StoreError::NoSpace)
        );
        assert_eq!(
            by_status(Code::NotFound, "etcdserver: requested lease not found"),
            ErrorClass::Final(StoreError::LeaseGone)
        );
        assert!(matches!(
            by_status(Code::Unauthenticated, "etcdserver: invalid auth token"),
            ErrorClass::Auth(_)
        ));
        assert!(matches!(
            by_status(Code::InvalidArgument, "etcdserver: user name is empty"),
            ErrorClass::Auth(_)
        ));
        assert!(matches!(
            by_status(Code::InvalidArgument, "etcdserver: request is too large"),
            ErrorClass::Final(StoreError::Refused(_))
        ));
    }
}

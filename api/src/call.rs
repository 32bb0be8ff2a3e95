//! The declaration of a REST call: its route, the types of its request and its answer, and its
//! handler. The server, the OpenAPI document, the daemon and `matriarchctl` all use this declaration.

use std::marker::PhantomData;
use std::sync::Arc;

use axum::response::IntoResponse as _;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::Method;
use http::request::Parts;
use matriarch_config::UserRight;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::change::log::Author;
use crate::command::{CommandReply, RestCommand};
use crate::identity::CallerIdentity;
use crate::json_format::spaced;
use crate::response::{self, HttpResponse};
use crate::routes::{AllowedCallers, BodyRule, ErrorBody, QueryParameter, Route};
use crate::state::ApiState;

/// A REST call with a request of type `Q` and an answer of type `A`.
pub struct RestCall<Q, A> {
    /// Method, path, and who may call it.
    pub route: Route,
    handler: CallHandler<Q, A>,
}

type ReadHandler<Q, A> = fn(CallContext, Q) -> BoxFuture<'static, TypedResponse<A>>;
type CommandHandler<Q> = fn(&CallContext, Q) -> Result<RestCommand, CommandReply>;

enum CallHandler<Q, A> {
    Server(ReadHandler<Q, A>),
    Node(CommandHandler<Q>),
}

impl<Q: RequestType, A> RestCall<Q, A> {
    /// A `GET` that needs no login. The server answers it from the node's status and view.
    pub(crate) const fn get(
        path: &'static str,
        codes: &'static [u16],
        summary: &'static str,
        handler: ReadHandler<Q, A>,
    ) -> Self {
        let route = Route::new(Method::GET, path, AllowedCallers::Anyone, Q::RULE, codes, summary);
        Self { route, handler: CallHandler::Server(handler) }
    }

    /// A protected call. `handler` converts the request to a command for the node, or returns the reply
    /// if the node is not needed, as for an invalid request.
    pub(crate) const fn command(
        method: Method,
        path: &'static str,
        codes: &'static [u16],
        summary: &'static str,
        handler: CommandHandler<Q>,
    ) -> Self {
        let route = Route::new(method, path, AllowedCallers::Users, Q::RULE, codes, summary);
        Self { route, handler: CallHandler::Node(handler) }
    }

    /// Sets who may call it.
    pub(crate) const fn callers(mut self, callers: AllowedCallers) -> Self {
        self.route.callers = callers;
        self
    }

    /// Marks it as a health check.
    pub(crate) const fn health_check(mut self) -> Self {
        self.route.is_health_check = true;
        self
    }

    /// Accepts a request without a body, like an empty object.
    pub(crate) const fn optional_body(mut self) -> Self {
        self.route.body = BodyRule::Optional;
        self
    }

    /// Sets what a client with an invalid body is told to send.
    pub(crate) const fn hint(mut self, hint: &'static str) -> Self {
        self.route.hint = hint;
        self
    }

    /// Describes the parameters after the `?` in the URL.
    pub(crate) const fn query(mut self, query: &'static [QueryParameter]) -> Self {
        self.route.query = query;
        self
    }

    /// Describes the body of the answers with a status code from 400.
    pub(crate) const fn errors(mut self, errors: ErrorBody) -> Self {
        self.route.errors = errors;
        self
    }

    /// Sets a check that runs before the body is read.
    pub(crate) const fn precondition(mut self, check: fn(&ApiState) -> Result<(), CommandReply>) -> Self {
        self.route.precondition = Some(check);
        self
    }
}

impl<Q, A: Serialize> RestCall<Q, A> {
    /// Returns the node's reply to this call.
    #[must_use]
    pub fn reply(&self, code: u16, answer: &A) -> CommandReply {
        match serde_json::to_value(answer) {
            Ok(answer) => CommandReply::json(code, answer),
            Err(error) => CommandReply::text(500, format!("the answer cannot be written as JSON: {error}")),
        }
    }
}

/// A [`RestCall`] without its types, for the tables of calls.
pub(crate) trait AnyCall: Sync {
    fn route(&self) -> &Route;
    /// Answers a request. `body` is empty if the call has none.
    fn handle(&self, context: CallContext, body: Map<String, Value>) -> BoxFuture<'static, HttpResponse>;
    fn request_schema(&self, generator: &mut SchemaGenerator) -> Option<Schema>;
    fn answer_schema(&self, generator: &mut SchemaGenerator) -> Option<(&'static str, Schema)>;
}

impl<Q: RequestType, A: AnswerType + 'static> AnyCall for RestCall<Q, A> {
    fn route(&self) -> &Route {
        &self.route
    }

    fn handle(&self, context: CallContext, body: Map<String, Value>) -> BoxFuture<'static, HttpResponse> {
        let command = match (Q::from_json(body), &self.handler) {
            (Err(error), _) => Err(CommandReply::text(400, format!("{error}: {}", self.route.hint))),
            (Ok(request), CallHandler::Node(handler)) => handler(&context, request),
            (Ok(request), CallHandler::Server(handler)) => {
                return handler(context, request).map(|answer| answer.0).boxed();
            }
        };
        ask_node(context, command)
    }

    fn request_schema(&self, generator: &mut SchemaGenerator) -> Option<Schema> {
        Q::schema(generator)
    }

    fn answer_schema(&self, generator: &mut SchemaGenerator) -> Option<(&'static str, Schema)> {
        A::content(generator)
    }
}

fn ask_node(
    context: CallContext,
    command: Result<RestCommand, CommandReply>,
) -> BoxFuture<'static, HttpResponse> {
    let name = context.node.status.borrow().name.clone();
    let by = command.as_ref().ok().and_then(|it| it.summary(name.as_str())).map(|it| context.author(&it));
    let mut call = RecordedCall { by, node: context.node };
    Box::pin(async move {
        let reply = call.node.send_command(command).await;
        // After an error of the server, the command may have run in part.
        call.by.take_if(|_| (400..500).contains(&reply.code));
        call.by.iter_mut().filter(|_| reply.code >= 500).for_each(|by| by.command.push_str(" (failed)"));
        reply.into_response()
    })
}

/// Gives a command to the list of changes when it is dropped, so also if its client has gone.
struct RecordedCall {
    by: Option<Author>,
    node: Arc<ApiState>,
}

impl Drop for RecordedCall {
    fn drop(&mut self) {
        if let Some((by, record)) = self.by.take().zip(self.node.record_call.get()) {
            record(by);
        }
    }
}

/// What a handler knows of a request, beside its body.
pub(crate) struct CallContext {
    pub(crate) node: Arc<ApiState>,
    /// Method, URL and headers.
    pub(crate) head: Parts,
}

impl CallContext {
    /// Returns the client of a protected call. Other calls have no known client, so it may only read.
    pub(crate) fn caller(&self) -> CallerIdentity {
        let unknown = || CallerIdentity { right: UserRight::Read, ..CallerIdentity::anonymous() };
        self.head.extensions.get().cloned().unwrap_or_else(unknown)
    }

    /// Refuses `what` unless the client has the role `approve`, or no user has it.
    pub(crate) fn require_approver(&self, what: &str) -> Result<(), CommandReply> {
        if self.caller().right == UserRight::Approve || !self.node.policy.load().access.has_approvers() {
            return Ok(());
        }
        Err(CommandReply::text(
            403,
            format!(
                "{what} needs more than the role operate: ask a user of matriarch.users with the role approve"
            ),
        ))
    }

    /// Returns who asks for this command. Only a user of `matriarch.users` is verified. Others say who they are in
    /// the header `From`.
    pub(crate) fn author(&self, command: &str) -> Author {
        let short =
            |text: &str| text.chars().filter(|letter| !letter.is_control()).take(200).collect::<String>();
        let claimed = self.head.headers.get(http::header::FROM).and_then(|from| from.to_str().ok());
        let name = self.caller().name.unwrap_or_else(|| {
            claimed.map_or_else(
                || "the shared login".to_owned(),
                |name| format!("{} (shared login)", short(name)),
            )
        });
        Author { user: format!("{name} at {}", self.address()), command: short(command) }
    }

    /// Returns the address of the client, for the log.
    pub(crate) fn address(&self) -> String {
        let caller = self.head.extensions.get::<crate::state::Caller>();
        caller.map(|caller| caller.address.to_canonical().to_string()).unwrap_or_default()
    }

    /// Returns the part of the URL after the `?`.
    pub(crate) fn query(&self) -> &str {
        self.head.uri.query().unwrap_or_default()
    }
}

/// The response to a call whose answer has the type `A`.
pub(crate) struct TypedResponse<A>(HttpResponse, PhantomData<fn() -> A>);

impl<A> TypedResponse<A> {
    /// A response that is already complete: an error, a text, or a cached document.
    pub(crate) fn raw(response: HttpResponse) -> Self {
        Self(response, PhantomData)
    }
}

impl<A: Serialize> TypedResponse<A> {
    pub(crate) fn json(code: u16, document: &A) -> Self {
        Self::raw(response::json(code, spaced(document)))
    }

    /// Returns the document, or an error page with `code` if there is none.
    pub(crate) fn or_error(document: Option<&A>, code: u16) -> Self {
        document.map_or_else(|| Self::raw(response::error(code, None)), |document| Self::json(200, document))
    }
}

/// A request or an answer without a body.
#[derive(Debug, Clone, Copy)]
pub struct NoBody;

/// An answer that is a sentence. Its media type is `text/html`, as in Patroni.
#[derive(Debug, Clone, Copy)]
pub struct SentenceBody;

/// An answer with the media type `text/plain`.
#[derive(Debug, Clone, Copy)]
pub struct PlainTextBody;

/// The type of a request: [`NoBody`], or a serde type that is a JSON object.
pub trait RequestType: Sized {
    /// Whether the call reads a body.
    const RULE: BodyRule;

    /// Reads the body.
    ///
    /// # Errors
    /// If a field is missing or has the wrong type.
    fn from_json(body: Map<String, Value>) -> serde_json::Result<Self>;

    /// Returns the body that a client sends, if there is one.
    ///
    /// # Errors
    /// If JSON cannot express the value.
    fn to_json(&self) -> serde_json::Result<Option<Value>>;

    /// Returns the schema of the body, if there is one.
    fn schema(generator: &mut SchemaGenerator) -> Option<Schema>;
}

impl RequestType for NoBody {
    const RULE: BodyRule = BodyRule::Ignored;

    fn from_json(_: Map<String, Value>) -> serde_json::Result<Self> {
        Ok(Self)
    }

    fn to_json(&self) -> serde_json::Result<Option<Value>> {
        Ok(None)
    }

    fn schema(_: &mut SchemaGenerator) -> Option<Schema> {
        None
    }
}

impl<T: Serialize + DeserializeOwned + JsonSchema> RequestType for T {
    const RULE: BodyRule = BodyRule::Required;

    fn from_json(body: Map<String, Value>) -> serde_json::Result<Self> {
        serde_json::from_value(Value::Object(body))
    }

    fn to_json(&self) -> serde_json::Result<Option<Value>> {
        serde_json::to_value(self).map(Some)
    }

    fn schema(generator: &mut SchemaGenerator) -> Option<Schema> {
        Some(generator.subschema_for::<T>())
    }
}

/// The type of an answer: [`NoBody`], a text, or a serde type.
pub(crate) trait AnswerType {
    /// Returns the media type and the schema of the body, if there is one.
    fn content(generator: &mut SchemaGenerator) -> Option<(&'static str, Schema)>;
}

impl AnswerType for NoBody {
    fn content(_: &mut SchemaGenerator) -> Option<(&'static str, Schema)> {
        None
    }
}

impl AnswerType for SentenceBody {
    fn content(_: &mut SchemaGenerator) -> Option<(&'static str, Schema)> {
        Some(("text/html", json_schema!({"type": "string"})))
    }
}

impl AnswerType for PlainTextBody {
    fn content(_: &mut SchemaGenerator) -> Option<(&'static str, Schema)> {
        Some(("text/plain", json_schema!({"type": "string"})))
    }
}

impl<T: Serialize + JsonSchema> AnswerType for T {
    fn content(generator: &mut SchemaGenerator) -> Option<(&'static str, Schema)> {
        Some(("application/json", generator.subschema_for::<T>()))
    }
}

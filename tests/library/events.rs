//! The subscriber of all tests in this process. It keeps the warnings, and the spans that one test asks for.

use std::cell::RefCell;
use std::fmt;
use std::sync::{Arc, LazyLock, Mutex};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::registry::{LookupSpan, SpanRef};

static RECORDER: LazyLock<Recorder> = LazyLock::new(|| {
    let recorder = Recorder::default();
    let is_wanted = |of: &Metadata<'_>| of.target() == "inkfast::append" || of.name() == "request";
    let spans = recorder.clone().with_filter(filter_fn(is_wanted));
    let warnings = WarningKeeper.with_filter(filter_fn(|of| *of.level() == Level::WARN));
    // For all threads, because the stream of a bookie may run on any.
    let subscriber = tracing_subscriber::registry().with(spans).with(warnings);
    tracing::subscriber::set_global_default(subscriber).unwrap();
    recorder
});

thread_local! {
    static WARNINGS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Keeps what happens within the appends of a span with the name `request`, as text.
#[derive(Clone, Default)]
pub(crate) struct Recorder(Arc<Mutex<Vec<String>>>);

/// The warnings of a test whose runtime has only the test's thread.
pub(crate) struct Warnings(());

struct WarningKeeper;

struct Fields(String);

/// Marks the spans that the recorder keeps.
struct InRequest;

impl Recorder {
    pub(crate) fn start() -> Self {
        RECORDER.clone()
    }

    pub(crate) fn seen(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }

    fn keep(&self, what: &str, record: impl FnOnce(&mut Fields)) {
        let mut fields = Fields(what.to_owned());
        record(&mut fields);
        self.0.lock().unwrap().push(fields.0);
    }
}

impl Warnings {
    pub(crate) fn start() -> Self {
        LazyLock::force(&RECORDER);
        WARNINGS.take();
        Self(())
    }

    /// Returns the warnings with this text since the previous call.
    pub(crate) fn take(&self, text: &str) -> Vec<String> {
        WARNINGS.take().into_iter().filter(|warning| warning.contains(text)).collect()
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.push_str(&format!(" {field}={value:?}"));
    }
}

impl<S: Subscriber> Layer<S> for WarningKeeper {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields(String::new());
        event.record(&mut fields);
        // A thread that is ending has no list any more.
        let _ = WARNINGS.try_with(|warnings| warnings.borrow_mut().push(fields.0));
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Recorder {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        if span.parent().is_some_and(|parent| parent.name() == "request") {
            span.extensions_mut().insert(InRequest);
            self.keep("begin", |fields| attributes.record(fields));
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        if is_in_request(context.event_span(event)) {
            self.keep("event", |fields| event.record(fields));
        }
    }

    fn on_close(&self, id: Id, context: Context<'_, S>) {
        if is_in_request(context.span(&id)) {
            self.keep("end", |_| {});
        }
    }
}

fn is_in_request<'a, S: LookupSpan<'a>>(span: Option<SpanRef<'a, S>>) -> bool {
    span.is_some_and(|span| span.extensions().get::<InRequest>().is_some())
}

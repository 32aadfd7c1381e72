//! The static files of the console, which are embedded in the program.

/// The content security policy. The page needs only its own files and the script in `index.html`, and no other page
/// may embed it.
pub(in crate::http) const SECURITY_POLICY: &str = "default-src 'self'; \
    script-src 'self' 'sha256-m39g5UFYvccuo9rc9cBFHs4sRPauxa6JE4b8Rcyh4p4='; \
    img-src data:; frame-ancestors 'none'; base-uri 'none'";

/// Pairs the names of files in `web` with their contents.
macro_rules! embed {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("web/", $name)))),*] };
}

const FILES: &[(&str, &str)] = embed![
    "index.html",
    "console.css",
    "console.js",
    "api.js",
    "bookie-page.js",
    "chart.js",
    "charts.js",
    "consumers-page.js",
    "dom.js",
    "events.js",
    "format.js",
    "json.js",
    "ledger-page.js",
    "ledger-table.js",
    "ledgers-page.js",
    "links.js",
    "log-page.js",
    "log-table.js",
    "logs-page.js",
    "overview-page.js",
    "problems.js",
    "racks.js",
    "records.js",
    "segments.js",
    "series.js",
    "stripes.js",
    "takeovers.js",
    "tasks.js",
    "widgets.js",
];

/// Returns the content type and the contents of the file at a path.
pub(in crate::http) fn file(path: &str) -> Option<(&'static str, &'static str)> {
    let wanted = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    let (name, contents) = FILES.iter().find(|(name, _)| *name == wanted)?;
    let (_, extension) = name.rsplit_once('.')?;
    let kind = match extension {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        _ => "text/javascript; charset=utf-8",
    };
    Some((kind, contents))
}

//! Suggests a subcommand to a user who has typed the name that another tool has for it.

use clap::error::{ContextKind, ContextValue};

/// Each subcommand of `log` and `ledger`, with the words that are often tried for it.
const SYNONYMS: [(&str, &[&str]); 6] = [
    ("write", &["create", "append", "add", "put", "produce"]),
    ("read", &["cat", "get", "consume"]),
    ("tail", &["follow", "watch"]),
    ("show", &["describe", "info"]),
    ("list", &["ls"]),
    ("delete", &["rm", "remove", "drop"]),
];

/// Replaces the parser's suggestion, which is based on spelling: for `log create`, it would be `read`.
pub(crate) fn suggest(mut error: clap::Error) -> clap::Error {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let typed = context(ContextKind::InvalidSubcommand);
    let usage = context(ContextKind::Usage);

    // The usage line, such as `inkfast log <COMMAND>`, shows under which command the word was typed.
    let parent = usage.split_whitespace().find(|word| matches!(*word, "log" | "ledger"));
    let subcommand = SYNONYMS.iter().find(|(_, synonyms)| synonyms.contains(&typed.as_str()));
    let Some(parent) = parent else { return error };
    let Some((subcommand, _)) = subcommand else { return error };

    let mut tip = format!("use `inkfast {parent} {subcommand}`");
    if *subcommand == "write" {
        tip += &format!(", which creates the {parent} and appends standard input");
    }
    error.remove(ContextKind::SuggestedSubcommand);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::commands::Arguments;

    #[test]
    fn a_synonym_gets_the_name_of_the_subcommand() {
        let refusal = |line: &str| {
            let error = Arguments::try_parse_from(line.split(' ')).err().unwrap();
            super::suggest(error).to_string()
        };
        for line in ["inkfast log create orders", "inkfast --log json log append orders"] {
            let text = refusal(line);
            assert!(text.contains("`inkfast log write`") && !text.contains("'read'"), "{text}");
        }
        assert!(refusal("inkfast ledger rm 7").contains("`inkfast ledger delete`"));
        assert!(!refusal("inkfast bookie add").contains("write"));
        assert!(refusal("inkfast log raed").contains("'read'"));
    }
}

//! Validation of log names.

/// The maximum length of a log name, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// How many characters of an overlong name are quoted in the error.
const SHOWN_CHARS_MAX: usize = 40;

const NON_JOINER: char = '\u{200c}';
const JOINER: char = '\u{200d}';
const KEYCAP: char = '\u{20e3}';
const TEXT_SELECTOR: char = '\u{fe0e}';
const EMOJI_SELECTOR: char = '\u{fe0f}';
const BLACK_FLAG: char = '\u{1f3f4}';
const CANCEL_TAG: char = '\u{e007f}';

/// Validates a log name: 1 to 255 bytes, without colons or control characters.
pub fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() {
        return Err("the log name is empty".to_owned());
    }
    if name.len() > NAME_BYTES_MAX {
        let start: String = name.chars().take(SHOWN_CHARS_MAX).collect();
        return Err(format!(
            "the log name {start:?}... is too long: {} bytes, limit {NAME_BYTES_MAX}",
            name.len()
        ));
    }
    match name.chars().find(|c| *c == ':' || c.is_control()) {
        Some(':') => Err(format!("the log name {name:?} must not contain a colon")),
        Some(control) => Err(refusal(name, control, "a control character")),
        None => Ok(()),
    }
}

/// Validates the name of a new log. In addition to [`check_name`], rejects names that are easily mistaken for
/// others: those with leading or trailing spaces, spaces other than U+0020, or invisible characters.
///
/// Invisible characters are allowed where a script or an emoji needs them:
/// - a single joiner (U+200C or U+200D) next to a visible non-ASCII character, as in Persian, Indic scripts and
///   emoji sequences;
/// - a presentation selector (U+FE0E or U+FE0F) after a visible non-ASCII character, or in a keycap emoji;
/// - the tag characters of a flag emoji.
///
/// These rules do not apply to existing logs, which earlier releases may have created with such names.
pub fn check_new_name(name: &str) -> Result<(), String> {
    check_name(name)?;
    if name.starts_with(' ') || name.ends_with(' ') {
        return Err(format!("the log name {name:?} must not start or end with a space"));
    }

    let is_unusual_space = |c: &char| c.is_whitespace() && *c != ' ';
    match (stray_invisible(name), name.chars().find(is_unusual_space)) {
        (Some(invisible), _) => Err(refusal(name, invisible, "an invisible character")),
        (None, Some(space)) => Err(refusal(name, space, "a space other than U+0020")),
        (None, None) => Ok(()),
    }
}

/// Returns the first invisible character that no script or emoji needs in its position.
fn stray_invisible(name: &str) -> Option<char> {
    let chars: Vec<char> = name.chars().collect();
    let is_stray = |at: &usize| is_invisible(&chars[*at]) && !is_needed(&chars, *at);
    (0..chars.len()).find(is_stray).map(|at| chars[at])
}

/// Returns whether the invisible character at an index is part of a word or an emoji. Each case requires a visible
/// non-ASCII character, so an accepted name never looks like an ASCII name because of it.
fn is_needed(chars: &[char], index: usize) -> bool {
    let is_visible_non_ascii = |c: &char| !c.is_ascii() && !is_invisible(c);
    // Tags are invisible counterparts of ASCII characters. Flags use those of 0 to 9 and a to z.
    let is_tag = |c: &&char| matches!(c, '\u{e0030}'..='\u{e0039}' | '\u{e0061}'..='\u{e007a}');
    let before = &chars[..index];
    let after = &chars[index + 1..];
    let Some(previous) = before.last() else { return false };

    match chars[index] {
        NON_JOINER | JOINER => {
            // In an emoji sequence, a joiner may follow the emoji selector, but no other invisible character.
            let can_join = *previous == EMOJI_SELECTOR || !is_invisible(previous);
            is_visible_non_ascii(previous)
                || (can_join && after.first().is_some_and(is_visible_non_ascii))
        }
        TEXT_SELECTOR | EMOJI_SELECTOR => {
            // A keycap emoji consists of a key such as `1`, a selector, and `KEYCAP`.
            let is_key = matches!(previous, '0'..='9' | '#' | '*');
            is_visible_non_ascii(previous) || (is_key && after.first() == Some(&KEYCAP))
        }
        // The flag of a region: a black flag, the region's code in tags, and a cancel tag.
        _ => {
            let tags_start = index - before.iter().rev().take_while(is_tag).count();
            let tags_end = index + chars[index..].iter().take_while(is_tag).count();
            tags_start < tags_end
                && chars[..tags_start].last() == Some(&BLACK_FLAG)
                && chars.get(tags_end) == Some(&CANCEL_TAG)
        }
    }
}

fn refusal(name: &str, character: char, kind: &str) -> String {
    format!("the log name {name:?} must not contain {kind} (U+{:04X})", u32::from(character))
}

/// Returns whether a character has no glyph: Unicode's `Default_Ignorable_Code_Point`, the interlinear
/// annotation characters, and the blank Braille pattern.
const fn is_invisible(character: &char) -> bool {
    matches!(
        character,
        '\u{ad}'
            | '\u{34f}'
            | '\u{61c}'
            | '\u{115f}'..='\u{1160}'
            | '\u{17b4}'..='\u{17b5}'
            | '\u{180b}'..='\u{180f}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{2800}'
            | '\u{3164}'
            | '\u{fe00}'..='\u{fe0f}'
            | '\u{feff}'
            | '\u{ffa0}'
            | '\u{fff0}'..='\u{fffb}'
            | '\u{1bca0}'..='\u{1bca3}'
            | '\u{1d173}'..='\u{1d17a}'
            | '\u{e0000}'..='\u{e0fff}'
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_name_looks_like_no_other() {
        for name in ["orders", "a b", "Bestellungen/\u{f6}", "\u{65e5}\u{672c}", "-x", "a\u{301}"] {
            assert_eq!(check_new_name(name), Ok(()), "{name:?}");
        }
        for (name, why) in [
            ("", "empty"),
            (" a", "start or end with a space"),
            ("a ", "start or end with a space"),
            ("a\u{200b}", "U+200B"),
            ("\u{202e}a", "U+202E"),
            ("a\u{2028}b", "U+2028"),
            ("a\u{2066}b", "U+2066"),
            ("\u{feff}a", "U+FEFF"),
            ("a\u{ad}b", "U+00AD"),
            ("a\u{a0}b", "U+00A0"),
            ("a\nb", "U+000A"),
            ("a:b", "colon"),
        ] {
            let refused = check_new_name(name).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }

    #[test]
    fn a_new_name_can_have_the_joiners_of_its_script() {
        for name in [
            // Persian, also with a suffix after an ASCII word.
            "\u{645}\u{6cc}\u{200c}\u{631}\u{648}\u{62f}",
            "PDF\u{200c}\u{647}\u{627}",
            // Devanagari, Sinhala, and Malayalam with a final joiner.
            "\u{915}\u{94d}\u{200d}\u{937}",
            "\u{915}\u{94d}\u{200c}\u{937}",
            "users/\u{dc1}\u{dca}\u{200d}\u{dbb}\u{dd3}/events",
            "\u{d05}\u{d35}\u{d28}\u{d4d}\u{200d}",
        ] {
            assert_eq!(check_new_name(name), Ok(()), "{name:?}");
        }
    }

    #[test]
    fn a_new_name_can_have_emoji() {
        for name in [
            // Emoji and text presentation.
            "\u{2764}\u{fe0f}",
            "\u{2764}\u{fe0e}",
            "acme\u{a9}\u{fe0f}-orders",
            // A family, a rainbow flag, and a runner with a skin tone.
            "\u{1f468}\u{200d}\u{1f469}\u{200d}\u{1f467}",
            "\u{1f3f3}\u{fe0f}\u{200d}\u{1f308}",
            "\u{1f3c3}\u{1f3fd}\u{200d}\u{2640}\u{fe0f}",
            // Keycaps.
            "1\u{fe0f}\u{20e3}",
            "#\u{fe0f}\u{20e3}*\u{fe0f}\u{20e3}",
            // The flags of Scotland and Wales.
            "\u{1f3f4}\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
            "a\u{1f3f4}\u{e0067}\u{e0062}\u{e0077}\u{e006c}\u{e0073}\u{e007f}b",
        ] {
            assert_eq!(check_new_name(name), Ok(()), "{name:?}");
        }
    }

    #[test]
    fn an_invisible_character_is_refused_outside_its_context() {
        for (name, why) in [
            ("orders\u{200d}", "U+200D"),
            ("\u{200d}orders", "U+200D"),
            ("or\u{200c}ders", "U+200C"),
            ("or\u{200c}\u{200d}ders", "U+200C"),
            ("or\u{200d}ders/\u{f6}", "U+200D"),
            ("\u{200d}", "U+200D"),
            ("orders\u{fe0f}", "U+FE0F"),
            ("orders\u{fe0f}\u{200d}\u{2764}", "U+FE0F"),
            ("orders1\u{fe0f}", "U+FE0F"),
            ("a\u{fe0f}\u{20e3}", "U+FE0F"),
            ("orders\u{3164}\u{200d}", "U+3164"),
            ("orders\u{200d}\u{2800}", "U+200D"),
            ("orders\u{200d}\u{a0}", "U+00A0"),
            ("orders\u{e0067}\u{e0062}\u{e007f}", "U+E0067"),
            // Non-ASCII text does not excuse other invisible characters, or repeated ones.
            ("\u{645}\u{200b}\u{631}", "U+200B"),
            ("\u{645}\u{202e}\u{631}", "U+202E"),
            ("\u{645}\u{200c}\u{200c}\u{631}", "U+200C"),
            ("\u{2764}\u{fe0f}\u{fe0f}", "U+FE0F"),
            ("\u{2764}\u{e0067}\u{e007f}", "U+E0067"),
            // A flag without its terminator, without a region, and with tags after its end.
            ("\u{1f3f4}\u{e0067}\u{e0062}", "U+E0067"),
            ("\u{1f3f4}\u{e007f}", "U+E007F"),
            ("\u{1f3f4}\u{e0067}\u{e007f}\u{e0062}\u{e007f}", "U+E0062"),
        ] {
            let refused = check_new_name(name).expect_err(name);
            assert!(refused.contains(why), "{refused}");
        }
    }

    #[test]
    fn the_error_for_a_long_name_is_short() {
        let refused = check_name(&"x".repeat(10_000)).unwrap_err();
        assert!(refused.contains("10000 bytes") && refused.len() < 200, "{refused}");
    }

    #[test]
    fn an_old_log_keeps_its_name() {
        for name in [" a", "a\u{200b}", "a\u{2028}b"] {
            assert_eq!(check_name(name), Ok(()), "{name:?}");
        }
    }
}

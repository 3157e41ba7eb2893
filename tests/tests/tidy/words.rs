//! Counts wording that makes a text hard to read. The limits are the numbers of today: lower them when you remove some.

use std::path::Path;

use super::{files_with_extension, read};

/// Words without a noun for the actor: a client, a member, the leader, the operator.
const NAMELESS: [&str; 7] =
    ["nobody", "somebody", "anybody", "whoever", "anyone", "someone", "one who"];
const NAMELESS_LINES_MAX: usize = 16;

/// Comments that begin with such a word give their subject last.
const QUESTION_WORDS: [&str; 3] = ["What", "Who", "Whose"];
const QUESTION_COMMENTS_MAX: usize = 0;

/// The places of all lines that `is_hit` finds. This file is left out, because it names the words.
fn places(extensions: &[&str], is_hit: impl Fn(&str) -> bool) -> Vec<String> {
    let files = extensions
        .iter()
        .flat_map(|extension| files_with_extension("", extension))
        .filter(|path| path != Path::new("tests/tests/tidy/words.rs"));
    files
        .flat_map(|path| {
            let text = read(&path);
            let lines = text.lines().enumerate();
            let hits = lines.filter(|(_, line)| is_hit(line));
            hits.map(|(position, line)| {
                format!("{}:{}: {}", path.display(), position + 1, line.trim())
            })
            .collect::<Vec<_>>()
        })
        .collect()
}

#[track_caller]
fn assert_at_most(places: &[String], limit: usize, rule: &str) {
    assert!(
        places.len() <= limit,
        "{} lines, at most {limit} are accepted, and `git diff` shows the new ones: {rule}\n  {}\n",
        places.len(),
        places.join("\n  ")
    );
}

/// Whether a word or two stand in the line, in upper or lower case, and not as a part of other words.
fn has_words(line: &str, words: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(words).any(|(start, _)| {
        !line[..start].ends_with(is_part) && !line[start + words.len()..].starts_with(is_part)
    })
}

#[test]
fn texts_name_the_actor() {
    let found = places(&["rs", "md", "js", "sh"], |line| {
        let line = line.to_lowercase();
        NAMELESS.iter().any(|words| has_words(&line, words))
    });
    assert_at_most(
        &found,
        NAMELESS_LINES_MAX,
        "name the actor, for example the client, the member, the leader or the operator:",
    );
}

#[test]
fn comments_begin_with_what_a_function_does_or_a_type_is() {
    let found = places(&["rs"], |line| {
        let Some(comment) = line.trim_start().strip_prefix("//") else {
            return false;
        };
        let comment = comment.trim_start_matches(['/', '!']).trim_start();
        QUESTION_WORDS
            .iter()
            .filter_map(|word| comment.strip_prefix(word))
            .any(|rest| !rest.starts_with(char::is_alphanumeric))
    });
    assert_at_most(
        &found,
        QUESTION_COMMENTS_MAX,
        "begin with \"Returns\", \"Waits until\" or with a noun, not with a question word:",
    );
}

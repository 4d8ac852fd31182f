//! Checks that the blocks of a Go template are balanced before the gotmpl crate parses the text. An action is one `{{ …
//! }}`.
//!
//! gotmpl accepts an unclosed block, drops everything after a stray `end`, recurses once for each `else if` without a
//! limit, and copies the body of every `block`.

use crate::error::{ErrorKind, TemplateError};
use crate::limits::MAX_ACTION_BYTES;

/// The maximum number of blocks and `else if` branches that are open at once.
const MAX_OPEN_BRANCHES: usize = 500;
const MAX_NESTED_BLOCK_ACTIONS: usize = 4;

struct OpenBlock<'a> {
    keyword: &'a str,
    offset: usize,
    branches: usize,
    has_else: bool,
}

pub(super) fn check_balanced(text: &str, left_delim: &str, right_delim: &str) -> Result<(), TemplateError> {
    let error = |offset, message: String| Err(TemplateError::at_offset(ErrorKind::Syntax, text, offset, message));
    let mut open_blocks: Vec<OpenBlock<'_>> = Vec::new();
    let mut branches = 0;
    let mut search_start = 0;
    let mut action_bytes = 0;
    while let Some(found) = text[search_start..].find(left_delim) {
        let offset = search_start + found;
        let inside = &text[offset + left_delim.len()..];
        let action = inside.strip_prefix('-').unwrap_or(inside).trim_start();
        let Some(length) = action_length(action, right_delim) else {
            return error(
                offset,
                format!("unclosed action: {right_delim} or the end of a string or comment is missing"),
            );
        };
        search_start = text.len() - action.len() + length;
        action_bytes += length;
        if action_bytes > MAX_ACTION_BYTES {
            let message = format!("the actions of the template have more than {} KiB", MAX_ACTION_BYTES >> 10);
            return Err(TemplateError::at_offset(ErrorKind::Limit, text, offset, message));
        }
        let keyword = first_word(action);
        match keyword {
            "if" | "range" | "with" | "define" | "block" => {
                if keyword == "define" && !open_blocks.is_empty() {
                    return error(offset, "define is only allowed outside of other blocks".to_owned());
                }
                open_blocks.push(OpenBlock { keyword, offset, branches: 1, has_else: false });
                branches += 1;
                if keyword == "block"
                    && open_blocks.iter().filter(|open_block| open_block.keyword == "block").count()
                        > MAX_NESTED_BLOCK_ACTIONS
                {
                    return error(offset, format!("more than {MAX_NESTED_BLOCK_ACTIONS} nested block actions"));
                }
            }
            "else" => match open_blocks.last_mut() {
                Some(block) if !block.has_else && !matches!(block.keyword, "define" | "block") => {
                    if matches!(first_word(action[keyword.len()..].trim_start()), "if" | "with") {
                        block.branches += 1;
                        branches += 1;
                    } else {
                        block.has_else = true;
                    }
                }
                _ => return error(offset, format!("unexpected {left_delim}else{right_delim}")),
            },
            "end" => match open_blocks.pop() {
                Some(block) => branches -= block.branches,
                None => return error(offset, format!("unexpected {left_delim}end{right_delim}")),
            },
            _ => {}
        }
        if branches > MAX_OPEN_BRANCHES {
            return error(offset, format!("more than {MAX_OPEN_BRANCHES} nested blocks and else-if branches"));
        }
    }
    match open_blocks.last() {
        Some(block) => {
            error(block.offset, format!("{} is never closed: {left_delim}end{right_delim} is missing", block.keyword))
        }
        None => Ok(()),
    }
}

fn first_word(action: &str) -> &str {
    action.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

/// The length of an action up to and including its right delimiter.
fn action_length(action: &str, right_delim: &str) -> Option<usize> {
    if let Some(comment) = action.strip_prefix("/*") {
        let end = comment.find("*/")? + 4;
        return Some(end + action[end..].find(right_delim)? + right_delim.len());
    }
    let mut quote = None;
    let mut characters = action.char_indices();
    while let Some((index, character)) = characters.next() {
        match quote {
            None if action[index..].starts_with(right_delim) => return Some(index + right_delim.len()),
            None if matches!(character, '"' | '`' | '\'') => quote = Some(character),
            Some('"' | '\'') if character == '\\' => _ = characters.next(),
            Some(closing) if closing == character => quote = None,
            _ => {}
        }
    }
    None
}

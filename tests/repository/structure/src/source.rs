//! Reads which paths a Rust file uses. Comments, strings and everything under `#[cfg(test)]` are skipped.

use std::collections::{BTreeMap, BTreeSet};

/// A path such as `crate::log::Log`, split into its names.
pub(crate) type Path = Vec<String>;

/// What a source file says about other files.
#[derive(Default)]
pub(crate) struct Source {
    /// The paths in its code and in its private `use` items, as written. A single name is a path too.
    pub(crate) uses: BTreeSet<Path>,
    /// What each name from a `use` or `pub use` stands for.
    pub(crate) names: BTreeMap<String, Path>,
    /// The modules from which it imports `*`.
    pub(crate) globs: Vec<Path>,
    /// The submodules that it declares, and that have files of their own.
    pub(crate) submodules: Vec<String>,
    /// The submodules that it declares under `#[cfg(test)]`.
    pub(crate) test_modules: Vec<String>,
}

impl Source {
    pub(crate) fn read(text: &str) -> Source {
        let tokens = tokens(text);
        let (mut source, mut rest, mut previous) = (Source::default(), tokens.as_slice(), "");
        while let Some(&first) = rest.first() {
            rest = match rest {
                ["#", "!", "[", "cfg", "(", "test", ")", "]", ..] => break,
                ["#", "[", "cfg", "(", "test", ")", "]", item @ ..] => {
                    let (item, after) = item.split_at(item_length(item));
                    if let [.., "mod", name, ";"] = item {
                        source.test_modules.push((*name).to_owned());
                    }
                    after
                }
                ["pub", "use", tree @ ..] | ["pub", "(", _, ")", "use", tree @ ..] => source.read_use(tree, &[], true),
                ["use", tree @ ..] => source.read_use(tree, &[], false),
                ["mod", name, ";", after @ ..] => {
                    source.submodules.push((*name).to_owned());
                    after
                }
                // A method or a field. Two dots are a range.
                [".", name, after @ ..] if is_name(name) && previous != "." => after,
                _ if is_name(first) => {
                    let (path, after) = read_path(rest);
                    source.uses.insert(path);
                    after
                }
                _ => &rest[1..],
            };
            previous = first;
        }
        source
    }

    /// Reads a tree such as `a::{self, b::*, c as d}`, and returns the tokens after it.
    fn read_use<'a>(&mut self, tree: &'a [&'a str], prefix: &[String], is_public: bool) -> &'a [&'a str] {
        let (path, mut rest) = read_path(tree);
        let mut path = [prefix, &path].concat();
        path.pop_if(|name| name == "self");
        match rest {
            ["{", ..] => {
                while let ["{" | ",", branch @ ..] = rest {
                    rest = if branch[0] == "}" { branch } else { self.read_use(branch, &path, is_public) };
                }
                return &rest[1..];
            }
            ["*", after @ ..] => {
                self.globs.push(path.clone());
                path.push("*".to_owned());
                rest = after;
            }
            ["as", name, after @ ..] => {
                self.names.insert((*name).to_owned(), path.clone());
                rest = after;
            }
            _ => self.names.extend(path.last().map(|name| (name.clone(), path.clone()))),
        }
        if !is_public {
            self.uses.insert(path);
        }
        rest
    }
}

fn is_name(token: &str) -> bool {
    token.starts_with(|c: char| c.is_alphanumeric() || c == '_')
}

fn read_path<'a>(mut rest: &'a [&'a str]) -> (Path, &'a [&'a str]) {
    let mut path = Path::new();
    loop {
        match rest {
            [name, "::", after @ ..] if is_name(name) => {
                path.push((*name).to_owned());
                rest = after;
            }
            [name, after @ ..] if is_name(name) => return ([path, vec![(*name).to_owned()]].concat(), after),
            _ => return (path, rest),
        }
    }
}

/// How many tokens the first item, statement or field has.
fn item_length(tokens: &[&str]) -> usize {
    let (mut depth, mut may_have_generics) = (0, false);
    for (index, token) in tokens.iter().enumerate() {
        match *token {
            "fn" | "impl" | "struct" | "type" => may_have_generics = true,
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" if depth == 0 => return index,
            "}" if depth == 1 => return index + 1,
            ")" | "]" | "}" => depth -= 1,
            ";" if depth == 0 => return index + 1,
            "," if depth == 0 && !may_have_generics => return index + 1,
            _ => {}
        }
    }
    tokens.len()
}

/// Names, `::`, and single characters of punctuation.
fn tokens(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        let skipped = if first.is_whitespace() { Some(first.len_utf8()) } else { comment_or_literal_length(text) };
        let length = skipped.unwrap_or_else(|| match first {
            _ if is_name(text) => text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len()),
            ':' if text.starts_with("::") => 2,
            _ => first.len_utf8(),
        });
        if skipped.is_none() {
            tokens.push(&text[..length]);
        }
        text = &text[length..];
    }
    tokens
}

/// The length of the comment, string or character that `text` begins with, if any.
fn comment_or_literal_length(text: &str) -> Option<usize> {
    let through = |start: usize, end: &str| text[start..].find(end).map_or(text.len(), |at| start + at + end.len());
    if let Some(raw) = text.strip_prefix('r').or_else(|| text.strip_prefix("br")) {
        let content = raw.trim_start_matches('#').strip_prefix('"')?;
        let hashes = &raw[..raw.len() - content.len() - 1];
        return Some(through(text.len() - content.len(), &format!("\"{hashes}")));
    }
    let mut characters = text.chars();
    match (characters.next()?, characters.next()?, characters.next()) {
        ('/', '/', _) => Some(through(2, "\n")),
        ('/', '*', _) => Some(through(2, "*/")),
        ('\'', '\\', _) => Some(through(3, "'")),
        ('\'', character, Some('\'')) => Some(character.len_utf8() + 2),
        ('"', ..) => {
            let mut is_escaped = false;
            let end = text[1..].find(|c| {
                let ends = c == '"' && !is_escaped;
                is_escaped = c == '\\' && !is_escaped;
                ends
            });
            end.map(|end| end + 2)
        }
        _ => None,
    }
}

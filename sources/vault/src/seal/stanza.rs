//! Extracts the `seal` stanzas from a Vault server configuration.
//!
//! Vault reads HCL 1, which allows syntax that HCL 2 parsers reject, and JSON. One grammar covers
//! both here, because `=`, `:` and `,` carry no information that a stanza needs.

use std::collections::BTreeMap;

use zeroize::Zeroizing;

const DEPTH_MAX: usize = 32;

/// One `seal` stanza.
pub(crate) struct SealStanza {
    /// The seal type, such as `transit`.
    pub(crate) kind: String,
    pub(crate) settings: BTreeMap<String, Zeroizing<String>>,
}

enum ConfigToken {
    Text(Zeroizing<String>),
    Symbol(char),
}

enum ConfigValue {
    Text(Zeroizing<String>),
    /// Named values. A list appears as one entry for each element.
    Block(Vec<(String, ConfigValue)>),
}

fn tokenize(mut rest: &str) -> Option<Vec<ConfigToken>> {
    let mut tokens = Vec::new();
    loop {
        rest = rest.trim_start_matches(|c: char| c.is_whitespace() || c == ',');
        let Some(first) = rest.chars().next() else { return Some(tokens) };
        let length = if first == '#' || rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("/*") {
            rest.find("*/")? + 2
        } else if "{}[]=:".contains(first) {
            tokens.push(ConfigToken::Symbol(if first == ':' { '=' } else { first }));
            1
        } else {
            let (text, length) = leading_text(rest)?;
            tokens.push(ConfigToken::Text(Zeroizing::new(text)));
            length
        };
        rest = &rest[length..];
    }
}

/// Returns the value and the length of the string, heredoc or bare word that starts `text`.
fn leading_text(text: &str) -> Option<(String, usize)> {
    if text.starts_with('"') {
        let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
        return Some((strings.next()?.ok()?, strings.byte_offset()));
    }
    if text.starts_with("<<") {
        let mut lines = text.split_inclusive('\n');
        let opening = lines.next()?;
        let (marker, mut end) = (opening.trim_start_matches(['<', '-']).trim(), opening.len());
        for line in lines {
            if line.trim() == marker {
                return Some((text[opening.len()..end].to_owned(), end + line.len()));
            }
            end += line.len();
        }
        return None;
    }
    let end = text.find(|c: char| c.is_whitespace() || "{}[]=:,\"#".contains(c));
    let end = end.unwrap_or(text.len());
    Some((text[..end].to_owned(), end))
}

type ConfigTokens = std::iter::Peekable<std::vec::IntoIter<ConfigToken>>;

fn take_symbol(tokens: &mut ConfigTokens, symbol: char) -> bool {
    tokens.next_if(|token| matches!(token, ConfigToken::Symbol(next) if *next == symbol)).is_some()
}

/// Parses a value, or all elements of a list.
fn parse_values(tokens: &mut ConfigTokens, depth: usize) -> Option<Vec<ConfigValue>> {
    let depth = depth.checked_sub(1)?;
    match tokens.next()? {
        ConfigToken::Text(text) => Some(vec![ConfigValue::Text(text)]),
        ConfigToken::Symbol('{') => {
            let mut entries = Vec::new();
            while !take_symbol(tokens, '}') {
                entries.extend(parse_entry(tokens, depth)?);
            }
            Some(vec![ConfigValue::Block(entries)])
        }
        ConfigToken::Symbol('[') => {
            let mut elements = Vec::new();
            while !take_symbol(tokens, ']') {
                elements.extend(parse_values(tokens, depth)?);
            }
            Some(elements)
        }
        ConfigToken::Symbol(_) => None,
    }
}

/// Parses `name = value`, `name { … }` or `name "label" { … }`. A label is a nested block.
fn parse_entry(tokens: &mut ConfigTokens, depth: usize) -> Option<Vec<(String, ConfigValue)>> {
    let ConfigToken::Text(name) = tokens.next()? else { return None };
    let values = if matches!(tokens.peek()?, ConfigToken::Text(_)) {
        vec![ConfigValue::Block(parse_entry(tokens, depth.checked_sub(1)?)?)]
    } else {
        take_symbol(tokens, '=');
        parse_values(tokens, depth)?
    };
    Some(values.into_iter().map(|value| (name.to_string(), value)).collect())
}

impl ConfigValue {
    fn entries(self) -> Vec<(String, Self)> {
        match self {
            Self::Block(entries) => entries,
            Self::Text(_) => Vec::new(),
        }
    }
}

/// Returns the `seal` stanzas, or `None` if `text` is neither HCL nor JSON.
pub(crate) fn seal_stanzas(text: &str) -> Option<Vec<SealStanza>> {
    let mut tokens = tokenize(text)?;
    if !matches!(tokens.first(), Some(ConfigToken::Symbol('{'))) {
        tokens.insert(0, ConfigToken::Symbol('{'));
        tokens.push(ConfigToken::Symbol('}'));
    }
    let mut tokens = tokens.into_iter().peekable();
    let config = parse_values(&mut tokens, DEPTH_MAX)?.pop().filter(|_| tokens.next().is_none())?;
    let seals = config.entries().into_iter().filter(|(name, _)| name == "seal");
    let stanza = |(kind, body): (String, ConfigValue)| {
        let settings = body.entries().into_iter().filter_map(|(name, value)| match value {
            ConfigValue::Text(text) => Some((name, text)),
            ConfigValue::Block(_) => None,
        });
        SealStanza { kind, settings: settings.collect() }
    };
    Some(seals.flat_map(|(_, seal)| seal.entries()).map(stanza).collect())
}

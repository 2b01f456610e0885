//! Parses free-form text into a date, a time of day and a time zone, which may appear in any order.
//!
//! Parsing is pure and does not depend on the flag that uses the result. Ambiguous input is
//! rejected with a specific error.

use jiff::Zoned;
use jiff::civil::{Date, Time, Weekday};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::{Offset, TimeZone};

const UTC_NAMES: [&str; 2] = ["UTC", "GMT"];

/// A day as it was specified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DaySpec {
    Date(Date),
    /// An offset in days from today.
    FromToday(i32),
    /// The nearest such weekday in the direction that the flag allows.
    Weekday(Weekday),
}

/// A time of day as it was specified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TimeOfDaySpec {
    pub(super) time: Time,
    /// Whether the time has fractional seconds. Otherwise it denotes the whole second.
    pub(super) is_exact: bool,
}

/// The parsed components of a time argument.
#[derive(Debug, Default, PartialEq)]
pub(super) struct TimeComponents {
    pub(super) day: Option<DaySpec>,
    pub(super) clock: Option<TimeOfDaySpec>,
    pub(super) zone: Option<TimeZone>,
}

/// Parser state. Collects date components that are separate words, as in
/// `Thu Dec 24 14:05:30 CET 2026`.
#[derive(Default)]
struct TimeParser {
    written: TimeComponents,
    weekday: Option<Weekday>,
    month: Option<i8>,
    day: Option<i8>,
    /// A number that follows the day of the month, as in `24 Dec 2026 2 pm`.
    hour: Option<i8>,
    year: Option<i16>,
    /// An explicit UTC offset, which takes precedence over a zone name.
    offset: Option<Offset>,
    /// Whether a 12-hour time is in the afternoon.
    is_pm: Option<bool>,
    /// A time zone abbreviation, which cannot be resolved until the date is known.
    abbreviation: Option<String>,
}

/// Parses `text`. Time zone abbreviations are resolved in the time zone of `now` unless `text`
/// names a zone.
///
/// An error contains only the cause, to be appended to `invalid time "...": `.
pub(super) fn read(text: &str, now: &Zoned) -> Result<TimeComponents, String> {
    if is_range(text) {
        return Err("expected a single time, not a range".to_owned());
    }
    let (text, behind) =
        text.strip_suffix(')').and_then(|text| text.rsplit_once('(')).unwrap_or((text, ""));
    let mut reader = TimeParser::default();
    split(text).iter().try_for_each(|word| reader.parse_word(word))?;
    // Ignore parenthesized text if it is a relative time, as in strongroom's own output, or a zone
    // name after an explicit offset, as in email headers. Parse any other parenthesized text.
    let is_comment = behind.ends_with(" ago")
        || behind.starts_with("in ")
        || (reader.offset.is_some() && !behind.contains(|c: char| c.is_ascii_digit()));
    if !is_comment {
        split(behind).iter().try_for_each(|word| reader.parse_word(word))?;
    }
    reader.finish(now)
}

/// Returns whether `text` looks like `09:00-10:00`. Without a date, the second part is the end of a
/// range rather than a UTC offset.
fn is_range(text: &str) -> bool {
    let is_time = |text: &str| strptime("%H:%M", text).is_some();
    text.split_once(['-', '\u{2013}']).is_some_and(|(from, to)| is_time(from) && is_time(to))
}

/// Splits `text` into words, including the components of `2026-12-24T14:05:30+01:00[Europe/Berlin]`
/// and `2:05pm`.
fn split(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    for word in text.split([' ', '\t', '\n', '\u{a0}', '\u{202f}', '[', ']', '(', ')']) {
        let word = word.trim_end_matches(',');
        let is_digit = |place: usize| word.as_bytes().get(place).is_some_and(u8::is_ascii_digit);
        let joined = word.char_indices().find(|(place, c)| {
            matches!(c, 'T' | 't' | '_') && *place > 0 && is_digit(place - 1) && is_digit(place + 1)
        });
        let (date, rest) = match joined {
            Some((place, _)) => (&word[..place], word[place + 1..].to_owned()),
            None => ("", word.to_owned()),
        };
        // `20261224T140530Z`
        let is_basic = date.len() == 8 && !rest.contains(':');
        let rest = if is_basic { with_colons(&rest) } else { rest };
        // Split a suffix off a time of day. Dates use different separators between their digits.
        let end = rest.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c));
        let is_time = |end: &usize| {
            *end > 0 && (rest[..*end].contains(':') || parse_am_pm(&rest[*end..]).is_some())
        };
        let (time, behind) = rest.split_at(end.filter(is_time).unwrap_or(rest.len()));
        let parts = [date, time, behind].into_iter().filter(|part| !part.is_empty());
        words.extend(parts.map(str::to_owned));
    }
    words
}

fn with_colons(time: &str) -> String {
    let colons = |(place, c): (usize, char)| match place {
        2 | 4 if c.is_ascii_digit() => format!(":{c}"),
        _ => String::from(c),
    };
    time.chars().enumerate().map(colons).collect()
}

fn parse_am_pm(word: &str) -> Option<bool> {
    match word.to_ascii_lowercase().as_str() {
        "am" | "a.m." => Some(false),
        "pm" | "p.m." => Some(true),
        _ => None,
    }
}

fn strptime(format: &str, word: &str) -> Option<BrokenDownTime> {
    BrokenDownTime::parse(format, word).ok()
}

impl TimeParser {
    fn parse_word(&mut self, word: &str) -> Result<(), String> {
        let twice = || format!("{word:?} repeats or contradicts an earlier part");
        let lower = word.to_ascii_lowercase();
        let from_today = match lower.as_str() {
            "at" | "on" => return Ok(()),
            // Go also prints its monotonic clock reading.
            other if other.starts_with("m=") => return Ok(()),
            "yesterday" => Some(-1),
            "today" => Some(0),
            "tomorrow" => Some(1),
            _ => None,
        };
        if let Some(days) = from_today {
            return set(&mut self.written.day, DaySpec::FromToday(days), twice);
        }
        if let Some(is_pm) = parse_am_pm(word) {
            // In `2 pm`, the preceding number is an hour rather than a day.
            if self.written.clock.is_none()
                && let Some(hour) = self.hour.take().or_else(|| self.day.take())
            {
                self.written.clock = Some(clock(&format!("{hour}:00"), word)?);
            }
            return set(&mut self.is_pm, is_pm, twice);
        }
        let weekday = || strptime("%A", word).or_else(|| strptime("%a", word))?.weekday();
        if let Some(weekday) = weekday() {
            return set(&mut self.weekday, weekday, twice);
        }
        if let Some(month) = month(word) {
            return set(&mut self.month, month, twice);
        }
        // `24-Dec-2026`
        let parts: Vec<&str> =
            word.split(['-', '/', '.']).filter(|part| !part.is_empty()).collect();
        if parts.len() == 3 && parts.iter().any(|part| month(part).is_some()) {
            return parts.into_iter().try_for_each(|part| self.parse_word(part));
        }
        if !word.starts_with(|c: char| c.is_ascii_digit()) {
            return self.parse_zone_word(word, twice);
        }
        if word.contains(':') {
            return set(&mut self.written.clock, clock(word, word)?, twice);
        }
        if word.contains(['-', '.', '/']) && !is_ordinal(word) {
            return set(&mut self.written.day, DaySpec::Date(date(word)?), twice);
        }
        let digits = word.trim_end_matches(|c: char| !c.is_ascii_digit());
        match digits.len() {
            1 | 2 if digits == word || is_ordinal(word) => {
                let place = if self.day.is_none() { &mut self.day } else { &mut self.hour };
                set(place, digits.parse().map_err(|_| unknown(word))?, twice)
            }
            4 if digits == word => {
                set(&mut self.year, digits.parse().map_err(|_| unknown(word))?, twice)
            }
            8 if digits == word => {
                let date = strptime("%Y%m%d", word).and_then(|parts| parts.to_date().ok());
                set(
                    &mut self.written.day,
                    DaySpec::Date(date.ok_or_else(|| nonexistent_date_message(word))?),
                    twice,
                )
            }
            _ => Err(unknown(word)),
        }
    }

    fn parse_zone_word(&mut self, word: &str, twice: impl Fn() -> String) -> Result<(), String> {
        let upper = word.to_ascii_uppercase();
        let offset = UTC_NAMES.iter().find_map(|name| upper.strip_prefix(name)).unwrap_or(&upper);
        if offset == "Z" || offset.starts_with(['+', '-']) {
            let offset = if offset == "Z" { Offset::UTC } else { read_offset(offset, word)? };
            // For a zone without an abbreviation, programs print the offset a second time in its
            // place.
            return match self.offset.replace(offset) {
                Some(before) if before != offset => Err(twice()),
                _ => Ok(()),
            };
        }
        if word.contains('/') {
            let zone = TimeZone::get(word);
            let zone = zone.map_err(|_| format!("unknown time zone {word}"))?;
            return set(&mut self.written.zone, zone, twice);
        }
        if offset.is_empty() || ((2..=5).contains(&word.len()) && word == upper) {
            return set(&mut self.abbreviation, upper, twice);
        }
        Err(unknown(word))
    }

    fn finish(mut self, now: &Zoned) -> Result<TimeComponents, String> {
        if let Some(number) = self.hour {
            return Err(format!("the hour {number} needs am or pm"));
        }
        match (self.year, self.month, self.day) {
            (None, None, None) => {}
            (Some(year), Some(month), Some(day)) => {
                let date = Date::new(year, month, day)
                    .map_err(|_| "that date does not exist".to_owned())?;
                if self.written.day.replace(DaySpec::Date(date)).is_some() {
                    return Err("it has two dates".to_owned());
                }
            }
            (None, Some(_), Some(_)) => return Err("the year is missing".to_owned()),
            _ => return Err("the date is incomplete".to_owned()),
        }
        if let Some(weekday) = self.weekday {
            match self.written.day {
                None => self.written.day = Some(DaySpec::Weekday(weekday)),
                Some(DaySpec::Date(date)) if date.weekday() == weekday => {}
                Some(DaySpec::Date(date)) => {
                    return Err(format!(
                        "the weekday does not match: {date} is a {:?}",
                        date.weekday()
                    ));
                }
                Some(_) => return Err("it has two dates".to_owned()),
            }
        }
        if let Some(is_pm) = self.is_pm {
            let clock = self.written.clock.as_mut().ok_or("am or pm needs a time before it")?;
            let hour = clock.time.hour();
            if !(1..=12).contains(&hour) {
                return Err(format!("the hour {hour} cannot be used with am or pm"));
            }
            let hour = hour % 12 + if is_pm { 12 } else { 0 };
            clock.time = clock.time.with().hour(hour).build().map_err(|e| e.to_string())?;
        }
        let is_utc = |name: &String| UTC_NAMES.contains(&name.as_str());
        if self.abbreviation.as_ref().is_some_and(is_utc) {
            if self.offset.is_some_and(|offset| offset != Offset::UTC) {
                return Err("it has two time zones".to_owned());
            }
            self.offset = Some(Offset::UTC);
        }
        if let Some(offset) = self.offset {
            self.written.zone = Some(offset.to_time_zone());
        } else if let Some(name) = self.abbreviation {
            let year = match self.written.day {
                Some(DaySpec::Date(date)) => date.year(),
                _ => now.year(),
            };
            let zone = self.written.zone.as_ref().unwrap_or_else(|| now.time_zone());
            let offset = offset_of(&name, zone, year).ok_or_else(|| {
                format!(
                    "the time zone abbreviation {name} is ambiguous; use an offset such as +01:00 or a \
                     name such as Europe/Berlin"
                )
            })?;
            self.written.zone = Some(offset.to_time_zone());
        }
        Ok(self.written)
    }
}

fn month(word: &str) -> Option<i8> {
    let word = word.trim_end_matches('.');
    let word = if word.eq_ignore_ascii_case("sept") { "sep" } else { word };
    strptime("%B", word).or_else(|| strptime("%b", word))?.month()
}

fn set<T>(place: &mut Option<T>, value: T, twice: impl Fn() -> String) -> Result<(), String> {
    match place.replace(value) {
        None => Ok(()),
        Some(_) => Err(twice()),
    }
}

fn unknown(word: &str) -> String {
    format!("unrecognized word {word:?}")
}

fn nonexistent_date_message(word: &str) -> String {
    format!("the date {word} does not exist")
}

/// Returns whether `word` is an ordinal such as `24.` or `24th`.
fn is_ordinal(word: &str) -> bool {
    let end = word.trim_start_matches(|c: char| c.is_ascii_digit());
    let digits = word.len() - end.len();
    digits < 3 && [".", "st", "nd", "rd", "th"].contains(&end.to_ascii_lowercase().as_str())
}

fn clock(text: &str, word: &str) -> Result<TimeOfDaySpec, String> {
    let text = text.replace(',', ".");
    let formats = ["%H:%M", "%H:%M:%S", "%H:%M:%S%.f"];
    let time = formats.iter().find_map(|format| strptime(format, &text)?.to_time().ok());
    let time = time.ok_or_else(|| format!("{word} is not a valid time of day"))?;
    Ok(TimeOfDaySpec { time, is_exact: text.contains('.') })
}

/// Parses a numeric date. Fails if the order of day and month is ambiguous.
fn date(word: &str) -> Result<Date, String> {
    let parts: Vec<&str> = word.split(['-', '.', '/']).collect();
    let (is_year_first, is_year_last) =
        (parts[0].len() == 4, parts.len() == 3 && parts[2].len() == 4);
    let numbers = || -> Option<Vec<i16>> { parts.iter().map(|part| part.parse().ok()).collect() };
    let of = |year: i16, month: i16, day: i16| {
        Date::new(year, i8::try_from(month).ok()?, i8::try_from(day).ok()?).ok()
    };
    match numbers().as_deref() {
        Some([year, month, day]) if is_year_first => of(*year, *month, *day),
        Some([day, month, year]) if is_year_last && !word.contains(['-', '/']) => {
            of(*year, *month, *day)
        }
        Some([one, other, year]) if is_year_last => {
            let (one, other) = (of(*year, *one, *other), of(*year, *other, *one));
            let mut dates: Vec<String> =
                [one, other].iter().flatten().map(ToString::to_string).collect();
            dates.dedup();
            return Err(format!(
                "the order of day and month in {word} is ambiguous; use {}",
                if dates.is_empty() { "YYYY-MM-DD".to_owned() } else { dates.join(" or ") }
            ));
        }
        Some([_, _, _]) => return Err(format!("the year in {word} needs four digits")),
        _ if parts.last() == Some(&"") || parts.len() == 2 => {
            return Err(format!("the year is missing in {word}"));
        }
        _ => return Err(unknown(word)),
    }
    .ok_or_else(|| nonexistent_date_message(word))
}

/// Parses a UTC offset: `+01:00`, `+0100`, `+01`, `+1` or `+5:30`.
///
/// Rejects offsets that no time zone uses, because the end of a time range has the same syntax.
fn read_offset(text: &str, word: &str) -> Result<Offset, String> {
    let text = match text.as_bytes() {
        [_, _] | [_, _, b':', ..] => format!("{}0{}", &text[..1], &text[1..]),
        _ => text.to_owned(),
    };
    let parts = strptime("%:::z", &text).or_else(|| strptime("%z", &text));
    let offset = parts.and_then(|parts| parts.offset()).ok_or_else(|| unknown(word))?;
    let minutes = offset.seconds() / 60;
    // West of Greenwich, only Newfoundland and the Marquesas use half-hour offsets.
    let is_valid = match minutes {
        ..0 => minutes >= -12 * 60 && (minutes % 60 == 0 || [-570, -210, -150].contains(&minutes)),
        _ => minutes <= 14 * 60 && minutes % 15 == 0,
    };
    match is_valid {
        true => Ok(offset),
        false => Err(format!(
            "{word} is not a valid UTC offset; if you meant a range, pass a single time"
        )),
    }
}

/// Returns the offset that `abbreviation` denotes in `zone` in January or July of `year`.
fn offset_of(abbreviation: &str, zone: &TimeZone, year: i16) -> Option<Offset> {
    [1, 7].into_iter().find_map(|month| {
        let time = zone.to_timestamp(Date::new(year, month, 1).ok()?.at(12, 0, 0, 0)).ok()?;
        let info = zone.to_offset_info(time);
        (info.abbreviation() == abbreviation).then(|| info.offset())
    })
}

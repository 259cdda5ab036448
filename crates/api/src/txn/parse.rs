//! Parses the JSON text of a transaction in one pass, which ends at the first error or exceeded limit.

use super::fields::{CONDITION_FIELDS, Field, OPERATION_FIELDS, Scalar, StepBuilder};
use crate::request::{malformed, truncate};
use bytes::Bytes;
use scatter_protocol::txn::{Action, InvalidTransaction, MAX_ADDS, MAX_STEPS, MAX_TRANSACTION_BYTES, Transaction};
use scatter_service::{Kind, Problem};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Unexpected, Visitor};
use std::fmt;

/// Parses and validates a transaction. Also returns true if it has an `else` list, even an empty one.
pub(super) fn transaction(body: Bytes, maximum_value_bytes: usize) -> Result<(Transaction, bool), Problem> {
    let text = str::from_utf8(&body).map_err(|error| {
        let at = error.valid_up_to();
        malformed(format!("the body is not UTF-8 at byte {at}; binary data needs `key_base64` or `value_base64`"))
    })?;
    let mut parser = Parser {
        builder: StepBuilder { body: &body, maximum_value_bytes },
        place: Place::Document,
        transaction: Transaction::default(),
        has_else: false,
        adds: 0,
        bytes: 0,
        problem: None,
    };
    // Some editors begin a file with a byte order mark, which a parser may ignore (RFC 8259, 8.1).
    let mut json = serde_json::Deserializer::from_str(text.strip_prefix('\u{feff}').unwrap_or(text));
    if let Err(error) = json.deserialize_any(&mut parser).and_then(|()| json.end()) {
        let syntax = if error.is_data() { "" } else { "invalid JSON: " };
        let problem = parser.problem.unwrap_or_else(|| malformed(format!("{syntax}{error}")));
        return Err(Problem::new(problem.kind, format!("{}: {}", parser.place, problem.detail)));
    }
    parser.transaction.validate().map_err(|error| match error {
        InvalidTransaction::RangesTooLarge => Problem::new(Kind::TooLarge, error.to_string()),
        _ => malformed(error.to_string()),
    })?;
    Ok((parser.transaction, parser.has_else))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum List {
    If,
    Then,
    Else,
}

impl List {
    const ALL: [Self; 3] = [Self::If, Self::Then, Self::Else];
    const NAMES: [&str; 3] = ["if", "then", "else"];
}

/// The JSON value that the parser is reading.
#[derive(Clone, Copy)]
enum Place {
    Document,
    List(List),
    Step(List, usize),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Document => f.write_str("the body"),
            Self::List(list) => f.write_str(List::NAMES[list as usize]),
            Self::Step(list, index) => write!(f, "{}[{index}]", Self::List(list)),
        }
    }
}

struct Parser<'a> {
    builder: StepBuilder<'a>,
    place: Place,
    transaction: Transaction,
    has_else: bool,
    adds: usize,
    /// The size of the keys and values so far.
    bytes: usize,
    /// The reason why a step was rejected. A serde error cannot carry the HTTP status.
    problem: Option<Problem>,
}

impl Parser<'_> {
    fn push_condition(&mut self, fields: [Field<'_>; 17]) -> Result<(), Problem> {
        let (key, test) = self.builder.condition(fields)?;
        self.bytes += key.bytes().len() + test.value_bytes();
        self.transaction.conditions.push((key, test));
        self.check_limits()
    }

    fn push_operation(&mut self, list: List, fields: [Field<'_>; 11]) -> Result<(), Problem> {
        let (key, action) = self.builder.operation(fields)?;
        self.bytes += key.bytes().len() + action.value_bytes();
        self.adds += usize::from(matches!(action, Action::Add { .. }));
        let branch = if list == List::Then { &mut self.transaction.then } else { &mut self.transaction.otherwise };
        branch.push((key, action));
        self.check_limits()
    }

    fn check_limits(&self) -> Result<(), Problem> {
        for (count, max, what) in [
            (self.transaction.steps(), MAX_STEPS, "conditions and operations"),
            (self.adds, MAX_ADDS, "`add` operations"),
            (self.bytes, MAX_TRANSACTION_BYTES, "bytes of keys and values"),
        ] {
            if count > max {
                return Err(Problem::new(Kind::TooLarge, format!("a transaction may have at most {max} {what}")));
            }
        }
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for &mut Parser<'de> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Parser<'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.place {
            Place::Document => "an object with `if`, `then` or `else`",
            Place::List(_) => "an array",
            Place::Step(..) => "an object",
        })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let pushed = match self.place {
            Place::Document => {
                let mut seen = [false; 3];
                while let Some(index) = next_name(&mut map, &List::NAMES, &mut seen)? {
                    self.place = Place::List(List::ALL[index]);
                    map.next_value_seed(&mut *self)?;
                    self.place = Place::Document;
                }
                return Ok(());
            }
            Place::List(_) => return Err(Error::invalid_type(Unexpected::Other("object"), &self)),
            Place::Step(List::If, _) => self.push_condition(read_fields(map, &CONDITION_FIELDS)?),
            Place::Step(list, _) => self.push_operation(list, read_fields(map, &OPERATION_FIELDS)?),
        };
        pushed.map_err(|problem| {
            self.problem = Some(problem);
            Error::custom("invalid step")
        })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut steps: A) -> Result<(), A::Error> {
        let Place::List(list) = self.place else { return Err(Error::invalid_type(Unexpected::Other("array"), &self)) };
        self.has_else |= list == List::Else;
        for index in 0.. {
            self.place = Place::Step(list, index);
            if steps.next_element_seed(&mut *self)?.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        if let Place::List(_) = self.place { Ok(()) } else { Err(E::invalid_type(Unexpected::Unit, &self)) }
    }

    // The default error would quote the whole string.
    fn visit_str<E: Error>(self, _: &str) -> Result<(), E> {
        Err(E::invalid_type(Unexpected::Other("string"), &self))
    }
}

/// Reads an object, and returns its values in the order of `names`.
fn read_fields<'de, A: MapAccess<'de>, const N: usize>(
    mut map: A,
    names: &[&str; N],
) -> Result<[Field<'de>; N], A::Error> {
    let (mut fields, mut seen) = ([const { None }; N], [false; N]);
    while let Some(index) = next_name(&mut map, names, &mut seen)? {
        fields[index] = map.next_value()?;
    }
    Ok(fields)
}

/// Reads the name of the next field, and returns its index in `names`. Rejects unknown and duplicate fields.
fn next_name<'de, A: MapAccess<'de>, const N: usize>(
    map: &mut A,
    names: &[&str; N],
    seen: &mut [bool; N],
) -> Result<Option<usize>, A::Error> {
    let Some(Scalar::Text(name)) = map.next_key()? else { return Ok(None) };
    let Some(index) = names.iter().position(|known| *known == name) else {
        let (name, known) = (truncate(&name), names.join(", "));
        return Err(Error::custom(format_args!("unknown field `{name}` (expected one of: {known})")));
    };
    if std::mem::replace(&mut seen[index], true) {
        return Err(Error::custom(format_args!("the field `{name}` is given twice")));
    }
    Ok(Some(index))
}

//! `set_config` with bound values: what it sets is known when they are bound.

use std::rc::Rc;

use crate::statement::set_config::{settled, Given};
use crate::statement::{Pin, Said};
use crate::statement_cache::Text;

/// What a statement says with these values, as a Bind has them.
pub(super) fn with_values(text: Rc<Text>, values: &[u8]) -> Rc<Text> {
    let [statement] = &text.statements[..] else {
        return text;
    };
    let Said::SetBound(calls) = &statement.said else {
        return text;
    };
    let parameters = parameters(values).unwrap_or_default();
    let value_of = |number: u16| {
        let at = usize::from(number).checked_sub(1)?;
        parameters.get(at).cloned()
    };
    let said = settled(calls, &value_of);
    let said = said.unwrap_or(Said::Pins(Pin::Setting));
    Rc::new(Text::of_one(said, statement.effect))
}

/// Formats, then the values with their lengths; a text is the same in both formats.
fn parameters(mut values: &[u8]) -> Option<Vec<Given>> {
    let formats = usize::from(two(&mut values)?);
    values = values.get(2 * formats..)?;
    let count = two(&mut values)?;
    let mut given = Vec::new();
    for _ in 0..count {
        let (length, rest) = values.split_first_chunk()?;
        values = rest;
        given.push(match usize::try_from(i32::from_be_bytes(*length)) {
            Ok(length) => {
                let (value, rest) = values.split_at_checked(length)?;
                values = rest;
                Given::Text(value.to_vec())
            }
            Err(_) => Given::Null,
        });
    }
    Some(given)
}

fn two(bytes: &mut &[u8]) -> Option<u16> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u16::from_be_bytes(*number))
}

//! Reads the values that an application has bound to a statement, for which sqlx has no accessor.
//!
//! An encoder gets the buffer with all earlier values, so one more argument can take them out.

use std::cell::Cell;

use sqlx::{
    Arguments as _, Database, Encode, MySql, Postgres, Type, encode::IsNull, error::BoxDynError,
    mysql::MySqlArguments, postgres::PgArguments,
};

use crate::at::named::keys::Parameter;

/// An argument that takes the encoded values of the earlier ones.
#[derive(Default)]
struct Probe(Cell<Vec<u8>>);

impl<DB: Database> Type<DB> for Probe
where
    i32: Type<DB>,
{
    fn type_info() -> DB::TypeInfo {
        i32::type_info()
    }
}

impl Encode<'_, Postgres> for Probe {
    fn encode_by_ref(
        &self,
        buffer: &mut <Postgres as Database>::ArgumentBuffer,
    ) -> Result<IsNull, BoxDynError> {
        // sqlx has reserved room for this value's length, which it fills in afterward.
        self.0.set(buffer.to_vec());
        Ok(IsNull::Yes)
    }
}

impl Encode<'_, MySql> for Probe {
    fn encode_by_ref(&self, buffer: &mut Vec<u8>) -> Result<IsNull, BoxDynError> {
        self.0.set(std::mem::take(buffer));
        Ok(IsNull::Yes)
    }
}

pub(crate) fn of_postgres(mut arguments: PgArguments) -> Vec<Parameter> {
    let (probe, count) = (Probe::default(), arguments.len());
    let _ = arguments.add(&probe);
    let mut parameters = Parameter::list(&probe.0.take(), |_| true);
    parameters.truncate(count);
    parameters
}

/// MySQL's values have no lengths of their own. Their types and the bitmap of NULLs appear only in the
/// debug output, which is short once the values are gone.
pub(crate) fn of_mysql(mut arguments: MySqlArguments) -> Vec<Parameter> {
    let (probe, count) = (Probe::default(), arguments.len());
    let _ = arguments.add(&probe);
    let (values, description) = (probe.0.take(), format!("{arguments:?}"));
    let (types, nulls) = description.split_once("null_bitmap").unwrap_or_default();
    let nulls = nulls
        .split(['[', ']'])
        .nth(1)
        .unwrap_or_default()
        .split(", ");
    let nulls: Vec<u8> = nulls.filter_map(|byte| byte.parse().ok()).collect();
    let is_null =
        |index: usize| (nulls.get(index / 8)).is_none_or(|byte| byte >> (index % 8) & 1 == 1);
    let mut rest = &values[..];
    let types = types.split("type: ").skip(1).take(count).enumerate();
    let read = |(index, of_type)| {
        if is_null(index) {
            Some(Parameter::Unknown)
        } else {
            next_of_mysql(&mut rest, of_type)
        }
    };
    types.map_while(read).collect()
}

/// Takes one value of the binary protocol off `values`. Integers become their digits.
fn next_of_mysql(values: &mut &[u8], of_type: &str) -> Option<Parameter> {
    let name = of_type.split(',').next()?;
    let bytes = match name {
        "Tiny" => 1,
        "Short" | "Year" => 2,
        "Long" | "Int24" | "Float" => 4,
        "LongLong" | "Double" => 8,
        _ => {
            let length = match *values.split_off_first()? {
                0xfc => little_endian(values.split_off(..2)?),
                0xfd => little_endian(values.split_off(..3)?),
                0xfe => little_endian(values.split_off(..8)?),
                short => short.into(),
            };
            let value = values.split_off(..usize::try_from(length).ok()?)?;
            return Some(Parameter::new(value, false));
        }
    };
    let value = values.split_off(..bytes)?;
    let (number, unused_bits) = (little_endian(value), 64 - 8 * bytes);
    let digits = match name {
        "Float" => f32::from_le_bytes(value.try_into().ok()?).to_string(),
        // JavaScript's drivers send every number in this way.
        "Double" => f64::from_bits(number).to_string(),
        _ if of_type.contains("UNSIGNED") => number.to_string(),
        _ => ((number << unused_bits).cast_signed() >> unused_bits).to_string(),
    };
    Some(Parameter::Text(digits.into()))
}

fn little_endian(bytes: &[u8]) -> u64 {
    (bytes.iter().rev()).fold(0, |high, &low| high << 8 | u64::from(low))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn postgres_values_are_read_in_binary() {
        let mut arguments = PgArguments::default();
        arguments.add(7_i32).expect("adds");
        arguments.add(None::<i64>).expect("adds");
        arguments.add("tea").expect("adds");
        let expected = [
            Parameter::Binary(vec![0, 0, 0, 7]),
            Parameter::Unknown,
            Parameter::Binary(b"tea".into()),
        ];
        assert_eq!(of_postgres(arguments), expected);
    }

    #[test]
    fn mysql_values_are_read_as_text() {
        let (mut arguments, long) = (MySqlArguments::default(), "x".repeat(300));
        arguments.add(-2_i8).expect("adds");
        arguments.add(None::<i64>).expect("adds");
        arguments.add(&long).expect("adds");
        arguments.add(vec![0_u8; 100_000]).expect("adds");
        arguments.add(u64::MAX).expect("adds");
        arguments.add(7.0_f64).expect("adds");
        arguments.add(-70_000_i32).expect("adds");
        arguments.add(true).expect("adds");
        arguments.add(None::<String>).expect("adds");
        arguments.add("tea").expect("adds");
        let max = u64::MAX.to_string();
        let expected = ["-2", "", &long, "", &max, "7", "-70000", "1", "", "tea"].map(|text| {
            if text.is_empty() {
                Parameter::Unknown
            } else {
                Parameter::Text(text.into())
            }
        });
        assert_eq!(of_mysql(arguments), expected);
    }
}

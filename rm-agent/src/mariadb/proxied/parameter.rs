//! Passes the parameters of a client's prepared statement through sqlx, without decoding them.

use std::{collections::HashMap, sync::LazyLock};

use bytes::Bytes;
use sqlx::{
    Arguments as _, Encode, MySql, Type,
    encode::IsNull,
    error::BoxDynError,
    mysql::{MySqlArguments, MySqlTypeInfo},
};

use crate::error::Error;

/// A parameter as the client sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parameter {
    /// The number of its type in the protocol.
    pub kind: u8,
    /// Whether an integer has no sign.
    pub is_unsigned: bool,
    /// The value's bytes, with their length if the type has one. `None` for NULL.
    pub value: Option<Bytes>,
}

/// sqlx's names for the types from number 0 on, and for those up to number 255.
const LOW_TYPES: &str = "Decimal Tiny Short Long Float Double Null Timestamp LongLong Int24 Date \
                         Time Datetime Year - VarChar Bit";
const HIGH_TYPES: &str = "Vector - - Json NewDecimal Enum Set TinyBlob MediumBlob LongBlob Blob VarString String Geometry";

/// sqlx has no constructor for an arbitrary type, but it can deserialize one.
static TYPES: LazyLock<HashMap<(u8, bool), MySqlTypeInfo>> = LazyLock::new(|| {
    let low = (0..=u8::MAX).zip(LOW_TYPES.split_whitespace());
    let high = (0..=u8::MAX).rev().zip(HIGH_TYPES.split_whitespace().rev());
    let models = [
        (false, <i64 as Type<MySql>>::type_info()),
        (true, <u64 as Type<MySql>>::type_info()),
    ];
    let types = low.chain(high).flat_map(|(kind, name)| {
        models.iter().filter_map(move |(is_unsigned, model)| {
            let mut fields = serde_json::to_value(model).ok()?;
            *fields.get_mut("type")? = name.into();
            Some(((kind, *is_unsigned), serde_json::from_value(fields).ok()?))
        })
    });
    types.collect()
});

struct Typed<'a>(&'a MySqlTypeInfo, Option<&'a [u8]>);

impl Type<MySql> for Typed<'_> {
    fn type_info() -> MySqlTypeInfo {
        <[u8] as Type<MySql>>::type_info()
    }
}

impl Encode<'_, MySql> for Typed<'_> {
    fn encode_by_ref(&self, buffer: &mut Vec<u8>) -> Result<IsNull, BoxDynError> {
        buffer.extend_from_slice(self.1.unwrap_or_default());
        Ok(self.1.map_or(IsNull::Yes, |_| IsNull::No))
    }

    fn produces(&self) -> Option<MySqlTypeInfo> {
        Some(self.0.clone())
    }
}

pub(super) fn arguments(parameters: &[Parameter]) -> Result<MySqlArguments, sqlx::Error> {
    let mut arguments = MySqlArguments::default();
    for parameter in parameters {
        let kind = TYPES.get(&(parameter.kind, parameter.is_unsigned));
        let kind = kind.ok_or_else(|| Error::Statement {
            part: format!("a parameter has the unknown type {}", parameter.kind),
            advice: "pass it as a string or as bytes".to_owned(),
        })?;
        let added = arguments.add(Typed(kind, parameter.value.as_deref()));
        added.map_err(sqlx::Error::Encode)?;
    }
    Ok(arguments)
}

#[cfg(test)]
mod tests {
    use sqlx::TypeInfo as _;

    use super::*;

    #[test]
    fn type_numbers_map_to_the_types_of_sqlx() {
        for (key, name) in [
            ((1, false), "TINYINT"),
            ((8, true), "BIGINT UNSIGNED"),
            ((12, false), "DATETIME"),
            ((16, false), "BIT"),
            ((245, false), "JSON"),
            ((255, false), "GEOMETRY"),
        ] {
            assert_eq!(TYPES[&key].name(), name);
        }
        assert!(!TYPES.contains_key(&(14, false)));
    }
}

//! Reads the parts of an undo record, and rejects truncated or out-of-range input.

use std::sync::Arc;

use bytes::Bytes;

use super::{CHANGED, DecodeError, GONE, ROW_ORDER, WHOLE};
use crate::{
    image::{RowImage, Value},
    limits,
    row_history::{RowHistory, State},
};

pub(super) struct Input {
    pub(super) bytes: Bytes,
    pub(super) at: usize,
}

impl Input {
    pub(super) fn byte(&mut self) -> Result<u8, DecodeError> {
        let byte = *self.bytes.get(self.at).ok_or(DecodeError("truncated"))?;
        self.at += 1;
        Ok(byte)
    }

    pub(super) fn number(&mut self) -> Result<usize, DecodeError> {
        let mut number = 0_u64;
        for shift in (0..63).step_by(7) {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return usize::try_from(number).map_err(|_| DecodeError("number too large"));
            }
        }
        Err(DecodeError("number too large"))
    }

    pub(super) fn position(&mut self, width: usize) -> Result<usize, DecodeError> {
        let position = self.number()?;
        if position < width {
            Ok(position)
        } else {
            Err(DecodeError("column position out of range"))
        }
    }

    fn take(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        let end = self
            .at
            .checked_add(length)
            .filter(|&end| end <= self.bytes.len());
        let end = end.ok_or(DecodeError("truncated"))?;
        let taken = self.bytes.slice(self.at..end);
        self.at = end;
        Ok(taken)
    }

    pub(super) fn text(&mut self) -> Result<Arc<str>, DecodeError> {
        let length = self.number()?;
        let bytes = self.take(length)?;
        std::str::from_utf8(&bytes)
            .map(Arc::from)
            .map_err(|_| DecodeError("name is not valid UTF-8"))
    }

    fn value(&mut self) -> Result<Value, DecodeError> {
        match self.number()? {
            0 => Ok(None),
            length => Ok(Some(self.take(length - 1)?)),
        }
    }

    pub(super) fn image(&mut self, width: usize) -> Result<RowImage, DecodeError> {
        let values = (0..width).map(|_| self.value()).collect::<Result<_, _>>()?;
        Ok(RowImage { values })
    }

    pub(super) fn order(&mut self) -> Result<u32, DecodeError> {
        u32::try_from(self.number()?).map_err(|_| ROW_ORDER)
    }

    /// Reads a list of changed columns and applies it to a copy of `from`.
    pub(super) fn changed(&mut self, from: &RowImage) -> Result<RowImage, DecodeError> {
        let width = from.values.len();
        let mut image = from.clone();
        for (position, value) in
            self.list(width, |input| Ok((input.position(width)?, input.value()?)))?
        {
            image.values[position] = value;
        }
        Ok(image)
    }

    pub(super) fn history(
        &mut self,
        width: usize,
        after: Option<&RowImage>,
    ) -> Result<Option<RowHistory>, DecodeError> {
        let Some(count) = self.number()?.checked_sub(1) else {
            return Ok(None);
        };
        if count > limits::MAX_ROWS_PER_BRANCH {
            return Err(DecodeError("list exceeds its length limit"));
        }
        let began = self.order()?;
        let mut followed = after.cloned();
        let mut states = Vec::new();
        for _ in 0..count {
            let left = self.order()?;
            followed = match (self.byte()?, &followed) {
                (GONE, _) => None,
                (WHOLE, _) => Some(self.image(width)?),
                (CHANGED, Some(followed)) => Some(self.changed(followed)?),
                _ => return Err(DecodeError("unknown form of a row state")),
            };
            states.push(State {
                image: followed.clone(),
                left,
            });
        }
        states.reverse();
        Ok(Some(RowHistory { began, states }))
    }

    /// Reads a length-prefixed list. Memory is allocated as items are read, not for the claimed
    /// length.
    pub(super) fn list<T>(
        &mut self,
        limit: usize,
        mut item: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let count = self.number()?;
        if count > limit {
            return Err(DecodeError("list exceeds its length limit"));
        }
        (0..count).map(|_| item(self)).collect()
    }
}

//! A macro for transaction types that dereference to their connection.

/// Implements `Deref` and `DerefMut`, so that `&mut *tx` yields the connection in a field.
macro_rules! deref_to_connection {
    ($type:ident $(<$life:lifetime>)?: $field:tt, $connection:ident, $database:ident) => {
        impl<DB: $database> std::ops::Deref for $type<$($life,)? DB> {
            type Target = $connection<DB>;

            fn deref(&self) -> &$connection<DB> {
                &self.$field
            }
        }

        impl<DB: $database> std::ops::DerefMut for $type<$($life,)? DB> {
            fn deref_mut(&mut self) -> &mut $connection<DB> {
                &mut self.$field
            }
        }
    };
}

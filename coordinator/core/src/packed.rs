//! Compresses ended transactions.
//!
//! A single transaction is too small to compress well, but it shares names, processes and times
//! with its predecessors. Each one is therefore compressed against a sample of earlier ones, and
//! can still be read and dropped individually, in any order.

use alloc::{boxed::Box, sync::Arc, vec::Vec};

use lz4_flex::block::{compress_prepend_size_with_dict, decompress_size_prepended_with_dict};
use once_cell::race::OnceBox;

use crate::{snapshot, transaction::Transaction};

/// The size of the compression dictionary. Each compression reads all of it, so a larger one is
/// slower.
const SAMPLE_BYTES: usize = 512;
/// How many transactions are compressed against the same dictionary, which is a sample of earlier
/// transactions.
const PER_SAMPLE: usize = 128;

/// A compressed ended transaction.
#[derive(Clone, Debug)]
pub(crate) struct Packed {
    compressed: Box<[u8]>,
    /// The compression dictionary. It is a vector, because an `Arc` of a slice is twice as large.
    sample: Arc<Vec<u8>>,
    /// The decompressed transaction, cached on first read. Readers have only shared access to the
    /// state, and borrow from this cache.
    read: OnceBox<Transaction>,
}

impl Packed {
    /// Returns the transaction's snapshot encoding.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let bytes = decompress_size_prepended_with_dict(&self.compressed, &self.sample);
        bytes.expect("this process compressed these bytes")
    }

    /// Returns a decompressed copy without caching it.
    pub(crate) fn unpack(&self) -> Transaction {
        snapshot::transaction_from_bytes(&self.bytes())
    }

    /// Returns the decompressed transaction, which stays cached for the lifetime of `self`.
    pub(crate) fn read(&self) -> &Transaction {
        self.read.get_or_init(|| Box::new(self.unpack()))
    }

    #[cfg(test)]
    pub(crate) fn was_read(&self) -> bool {
        self.read.get().is_some()
    }
}

/// Compresses ended transactions, and periodically replaces the dictionary with a sample of recent
/// ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Packer {
    sample: Arc<Vec<u8>>,
    /// How many more transactions are compressed before the dictionary is replaced.
    uses_left: usize,
    /// The encoded bytes of the most recent transactions, which become the next compression
    /// dictionary.
    recent: Vec<u8>,
}

impl Packer {
    pub(crate) fn pack(&mut self, transaction: &Transaction) -> Packed {
        let bytes = snapshot::transaction_to_bytes(transaction);
        self.recent.extend(bytes.iter().take(SAMPLE_BYTES));
        self.recent
            .drain(..self.recent.len().saturating_sub(SAMPLE_BYTES));
        if self.uses_left == 0 {
            self.sample = Arc::new(self.recent.clone());
            self.uses_left = PER_SAMPLE;
        }
        self.uses_left -= 1;
        let compressed = compress_prepend_size_with_dict(&bytes, &self.sample);
        Packed {
            // Copy the bytes, because shrinking a vector may not return its spare capacity to the
            // allocator.
            compressed: compressed.as_slice().into(),
            sample: Arc::clone(&self.sample),
            read: OnceBox::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::{format, string::String};

    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;
    use crate::id::{Timestamp, WallTime, Xid};

    fn named(number: u64, name: &str) -> Transaction {
        let xid = Xid::new(number).expect("not zero");
        Transaction::new(xid, name.into(), Timestamp(number), WallTime(number))
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 16, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        /// The transaction names range from empty to longer than the compression dictionary, and
        /// there are enough transactions to replace the dictionary several times.
        #[test]
        fn compressed_transactions_round_trip(names in prop::collection::vec(("[abé]{0,8}", 0..100_usize), 0..400)) {
            let mut packer = Packer::default();
            let all: Vec<_> = (1..).zip(names).map(|(number, (word, times))| named(number, &word.repeat(times))).collect();
            let packed: Vec<_> = all.iter().map(|transaction| packer.pack(transaction)).collect();
            drop(packer);
            for (transaction, packed) in all.iter().zip(packed).rev() {
                prop_assert_eq!(packed.bytes(), snapshot::transaction_to_bytes(transaction));
                prop_assert_eq!(packed.read(), transaction);
            }
        }
    }

    /// LZ4's window is 64 KiB, and it uses different hash tables for larger inputs.
    #[test]
    fn transactions_beyond_the_lz4_window_round_trip() {
        let mut packer = Packer::default();
        for bytes in [65_000, 65_500, 65_536, 300_000] {
            let numbers = (1_u64..).flat_map(|number| (number * number).to_le_bytes());
            let name: String = numbers.take(bytes).map(|n| char::from(n & 127)).collect();
            let long = named(1, &name);
            assert!(packer.pack(&long).unpack() == long, "{bytes}");
        }
    }

    #[test]
    fn similar_transactions_compress_well_even_after_the_pattern_changes() {
        let mut packer = Packer::default();
        let (mut plain, mut packed_bytes) = (0, 0);
        for name in [
            "shop::orders::place_order_with_a_voucher_and_express_delivery",
            "billing.InvoiceService/CorrectTheTaxOfEachLineAndSendItAgain",
        ] {
            for number in 1..=1_000 {
                let packed = packer.pack(&named(number, &format!("{name} {number}")));
                plain += packed.bytes().len();
                packed_bytes += packed.compressed.len() + packed.sample.len() / PER_SAMPLE;
            }
        }
        assert!(
            packed_bytes < plain * 6 / 10,
            "{packed_bytes} of {plain} bytes"
        );
    }
}

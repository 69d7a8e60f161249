//! The records that a state machine writes to its internal topic.

use protocol::kafka::group_log::GroupKey;
use protocol::wire::EncodeError;

/// The key of a record: what it is about.
pub trait Key {
    /// Writes its bytes.
    ///
    /// # Errors
    /// A name is longer than a record can carry.
    fn encode(&self, into: &mut Vec<u8>) -> Result<(), EncodeError>;
}

impl Key for GroupKey<'_> {
    fn encode(&self, into: &mut Vec<u8>) -> Result<(), EncodeError> {
        GroupKey::encode(self, into)
    }
}

/// Records that belong together, in one batch.
#[derive(Debug, Default)]
pub struct Records {
    bytes: Vec<u8>,
    /// Where each key ends, and each value if there is one.
    ends: Vec<(usize, Option<usize>)>,
}

impl Records {
    /// Adds a record: its key, and what writes its value; without a value it is a tombstone.
    ///
    /// # Errors
    /// A name is longer than a record can carry.
    pub fn add(
        &mut self,
        key: &impl Key,
        value: Option<impl FnOnce(&mut Vec<u8>) -> Result<(), EncodeError>>,
    ) -> Result<(), EncodeError> {
        key.encode(&mut self.bytes)?;
        let key_end = self.bytes.len();
        let value_end = match value {
            Some(write) => {
                write(&mut self.bytes)?;
                Some(self.bytes.len())
            }
            None => None,
        };
        self.ends.push((key_end, value_end));
        Ok(())
    }

    /// Adds a tombstone: earlier records of this key count no more.
    ///
    /// # Errors
    /// A name is longer than a record can carry.
    pub fn tombstone(&mut self, key: &impl Key) -> Result<(), EncodeError> {
        self.add(key, None::<fn(&mut Vec<u8>) -> Result<(), EncodeError>>)
    }

    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The total size of the keys and values, in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Every key, and its value if there is one.
    pub fn each(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let mut from = 0;
        self.ends.iter().map(move |(key_end, value_end)| {
            let key = &self.bytes[from..*key_end];
            let value = value_end.map(|end| &self.bytes[*key_end..end]);
            from = value_end.unwrap_or(*key_end);
            (key, value)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_come_out_as_they_went_in() {
        struct Name(&'static [u8]);
        impl Key for Name {
            fn encode(&self, into: &mut Vec<u8>) -> Result<(), EncodeError> {
                into.extend_from_slice(self.0);
                Ok(())
            }
        }
        let mut records = Records::default();
        records
            .add(
                &Name(b"g"),
                Some(|into: &mut Vec<u8>| {
                    into.extend_from_slice(b"value");
                    Ok(())
                }),
            )
            .expect("a short name");
        records.tombstone(&Name(b"h")).expect("a short name");
        let expected = [(b"g".as_slice(), Some(b"value".as_slice())), (b"h", None)];
        assert_eq!(records.each().collect::<Vec<_>>(), expected);
    }
}

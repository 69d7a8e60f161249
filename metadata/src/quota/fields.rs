//! The binary encoding of quotas in the metadata log and in controller commands.

use super::{Amount, EntityName, QuotaEntity, QuotaKey};
use crate::fields::{DecodeError, Field, Fields};

impl Field for QuotaEntity {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { user, client_id, ip } = self;
        user.put(out);
        client_id.put(out);
        ip.put(out);
    }

    fn take(fields: &mut Fields<'_>, _name: &'static str) -> Result<Self, DecodeError> {
        Ok(Self {
            user: fields.take("user")?,
            client_id: fields.take("client id")?,
            ip: fields.take("address")?,
        })
    }
}

impl Field for EntityName {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Default => false.put(out),
            Self::Exactly(name) => {
                true.put(out);
                name.put(out);
            }
        }
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        let text: Option<String> = fields.take(name)?;
        Ok(text.map_or(Self::Default, Self::Exactly))
    }
}

impl Field for QuotaKey {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(match self {
            Self::ProducerByteRate => 1,
            Self::ConsumerByteRate => 2,
            Self::RequestPercentage => 3,
            Self::ControllerMutationRate => 4,
            Self::ConnectionCreationRate => 5,
        });
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        match fields.array(name)? {
            [1] => Ok(Self::ProducerByteRate),
            [2] => Ok(Self::ConsumerByteRate),
            [3] => Ok(Self::RequestPercentage),
            [4] => Ok(Self::ControllerMutationRate),
            [5] => Ok(Self::ConnectionCreationRate),
            _ => Err(DecodeError::Invalid(name)),
        }
    }
}

impl Field for Amount {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.0.to_be_bytes());
    }

    fn take(fields: &mut Fields<'_>, name: &'static str) -> Result<Self, DecodeError> {
        fields.array(name).map(|bytes| Self(u64::from_be_bytes(bytes)))
    }
}

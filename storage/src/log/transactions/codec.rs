//! Encoding of transaction state in a partition record (`docs/internals/format.md`, section 4.2).

use super::{AbortedEntry, EndedTransaction, OpenTransaction, Transactions};
use crate::bytes::{DecodeError, Decoder, Encode};

/// Appends the lists of open, unsettled and aborted transactions and of transaction coordinator
/// epochs.
pub(crate) fn encode(out: &mut Vec<u8>, transactions: &Transactions) {
    out.put_count(transactions.open.len());
    for (producer, open) in &transactions.open {
        put_open(out, *producer, *open);
    }
    out.put_count(transactions.unsettled.len());
    for ended in &transactions.unsettled {
        put_open(out, ended.producer, ended.transaction);
        out.put_i64(ended.marker);
    }
    out.put_count(transactions.aborted.len());
    for aborted in &transactions.aborted {
        out.put_i64(aborted.producer);
        out.put_i64(aborted.first);
        out.put_i64(aborted.marker);
        out.put_i64(aborted.stable);
    }
    out.put_count(transactions.coordinators.len());
    for (producer, epoch) in &transactions.coordinators {
        out.put_i64(*producer);
        out.put_i32(*epoch);
    }
}

/// Decodes the output of [`encode`]. Empty input means no transaction state.
pub(crate) fn decode(fields: &mut Decoder<'_>) -> Result<Transactions, DecodeError> {
    let mut transactions = Transactions::default();
    if fields.is_empty() {
        return Ok(transactions);
    }
    for _ in 0..fields.count(20)? {
        let (producer, open) = take_open(fields)?;
        transactions.begin(producer, open);
    }
    for _ in 0..fields.count(28)? {
        let (producer, transaction) = take_open(fields)?;
        transactions.unsettled.push_back(EndedTransaction {
            producer,
            transaction,
            marker: fields.i64()?,
        });
    }
    for _ in 0..fields.count(32)? {
        transactions.aborted.push_back(AbortedEntry {
            producer: fields.i64()?,
            first: fields.i64()?,
            marker: fields.i64()?,
            stable: fields.i64()?,
        });
    }
    for _ in 0..fields.count(12)? {
        transactions.coordinators.insert(fields.i64()?, fields.i32()?);
    }
    Ok(transactions)
}

fn put_open(out: &mut Vec<u8>, producer: i64, open: OpenTransaction) {
    out.put_i64(producer);
    out.put_i16(open.epoch);
    out.put_u16(0);
    out.put_i64(open.first);
}

fn take_open(fields: &mut Decoder<'_>) -> Result<(i64, OpenTransaction), DecodeError> {
    let (producer, epoch) = (fields.i64()?, fields.i16()?);
    fields.u16()?;
    Ok((producer, OpenTransaction { epoch, first: fields.i64()? }))
}

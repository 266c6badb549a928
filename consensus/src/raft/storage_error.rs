//! Failures of the engine in openraft's terms. openraft stops on any of them, and with it the process: see
//! [`Node`](crate::Node).

use std::error::Error;

use openraft::{StorageError, StorageIOError};

pub(crate) fn read_logs(error: impl Error + 'static) -> StorageError<u64> {
    StorageIOError::read_logs(&error).into()
}

pub(crate) fn write_logs(error: impl Error + 'static) -> StorageError<u64> {
    StorageIOError::write_logs(&error).into()
}

pub(crate) fn write_vote(error: impl Error + 'static) -> StorageError<u64> {
    StorageIOError::write_vote(&error).into()
}

pub(crate) fn apply(error: impl Error + 'static) -> StorageError<u64> {
    StorageIOError::write_state_machine(&error).into()
}

pub(crate) fn write_snapshot(error: impl Error + 'static) -> StorageError<u64> {
    StorageIOError::write_snapshot(None, &error).into()
}

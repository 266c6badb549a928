mod index;
mod permissions;
mod revocations;
mod validity;

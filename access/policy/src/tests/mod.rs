mod index;
mod permissions;
mod validity;

mod permissions;
mod validity;

//! Runs the command line as a program, against fake nodes and files.

mod ciphertexts;
mod errors;
mod home;
mod offline;
mod openpgp;
mod stories;
mod unusual;

"""Callers of the PKCS #11 module: Python through its C interface, and a host program in C."""

"""Debian hosts under systemd-nspawn, and the cluster that the manual installs on them."""

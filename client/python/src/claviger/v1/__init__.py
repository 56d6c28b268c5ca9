"""The messages and stubs of the gRPC API. generate.sh writes the other files of this folder."""

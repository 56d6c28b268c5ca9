#!/bin/sh
# Generates src/claviger/v1 from the .proto files. Needs protoc and grpc_python_plugin, as `make setup` installs them.
#
# Use protoc 3.21, which Debian 12 has. Its code runs on every protobuf from 4.21 on, whereas the code of a recent protoc
# refuses each runtime that is older than itself.
set -eu
cd "$(dirname "$0")"
rm -f src/claviger/v1/*_pb2*.py*
protoc -I ../../proto/proto --python_out=src --pyi_out=src --grpc_python_out=src \
    --plugin=protoc-gen-grpc_python="$(command -v grpc_python_plugin)" ../../proto/proto/claviger/v1/*.proto
# This file has no service.
rm src/claviger/v1/common_pb2_grpc.py

// Package clavigerv1 holds the generated messages and stubs of Claviger's gRPC API. A claviger.Client can be the stubs' connection.
//
// Messages print all their fields, also plaintexts and keys: do not log them.
package clavigerv1

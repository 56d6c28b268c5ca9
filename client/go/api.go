// The client's methods as an interface.

package claviger

import (
	"context"
	"crypto"
	"io"
	"iter"

	pb "example.org/claviger.git/client/go/clavigerv1"
)

// API has the methods of [Client], so that tests can replace it with a mock. Later releases may add methods: embed API in your mock.
type API interface {
	Encrypt(ctx context.Context, key string, plaintext []byte, ec EncryptionContext) (*pb.EncryptResponse, error)
	Decrypt(ctx context.Context, key string, ciphertext []byte, ec EncryptionContext) ([]byte, error)
	ReEncrypt(ctx context.Context, item ReEncryptItem) (*pb.ReEncryptResponse, error)
	GenerateDataKey(ctx context.Context, key string, ec EncryptionContext) (*DataKey, error)
	GenerateRandomBytes(ctx context.Context, length int) ([]byte, error)

	EncryptBatch(ctx context.Context, items []EncryptItem) ([]Result[*pb.EncryptResponse], error)
	DecryptBatch(ctx context.Context, items []DecryptItem) ([]Result[Secret], error)
	ReEncryptBatch(ctx context.Context, items []ReEncryptItem) ([]Result[*pb.ReEncryptResponse], error)
	SignBatch(ctx context.Context, items []SignItem) ([]Result[*pb.SignResponse], error)

	NewEncryptingReader(ctx context.Context, key string, plaintext io.Reader, ec EncryptionContext) (io.Reader, error)
	NewDecryptingReader(ctx context.Context, key string, ciphertext io.Reader, ec EncryptionContext) (io.Reader, error)

	Sign(ctx context.Context, key string, data []byte) (*pb.SignResponse, error)
	SignVersion(ctx context.Context, key string, version uint32, data []byte) (*pb.SignResponse, error)
	SignJWS(ctx context.Context, key string, version uint32, data []byte) (*pb.SignResponse, error)
	Verify(ctx context.Context, key string, version uint32, data, signature []byte) error
	SignJWT(ctx context.Context, key string, claims any) (string, error)
	SignJWTWithHeaders(ctx context.Context, key string, claims any, headers map[string]any) (string, error)
	NewSigner(ctx context.Context, key string, version uint32) (crypto.Signer, error)

	CreateKey(ctx context.Context, request *pb.CreateKeyRequest) (*pb.Key, error)
	GetKey(ctx context.Context, key string) (*pb.Key, error)
	RotateKey(ctx context.Context, key string) (*pb.Key, error)
	DestroyKey(ctx context.Context, key string) (*pb.Key, error)
	ListKeys(ctx context.Context, tenant string) iter.Seq2[*pb.Key, error]
	GetPublicKey(ctx context.Context, key string, version uint32) (*pb.GetPublicKeyResponse, error)
	GetPublicKeySet(ctx context.Context, key string) (string, error)

	Close() error
	Revision() uint64
	AtLeast(revision uint64)
}

var _ API = (*Client)(nil)

// A key version as a crypto.Signer.

package claviger

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"strings"

	pb "example.org/claviger.git/client/go/clavigerv1"
	"google.golang.org/grpc/codes"
)

// NewSigner returns one version of an ECDSA, Ed25519 or RSA key for crypto/x509, crypto/tls and the like. Version 0 is the one
// that is primary now; the signer keeps it after a rotation, since its public key must not change. The signer outlives ctx:
// each signature is a call with the client's deadline.
//
// ECDSA keys and RSA_SIGN_2048, _3072 and _4096 sign with SHA-256, SHA-384 or SHA-512, as the options ask. Those RSA keys use
// PKCS #1 v1.5 unless the options are [rsa.PSSOptions]. The salt must have the hash's length or the maximum length.
//
// Other RSA keys have one hash and one padding, and so do all keys below feature level 8. Name them in the SignatureAlgorithm of an
// x509 template, and in the SupportedSignatureAlgorithms of a tls.Certificate. TLS 1.3 does not allow RSA keys for PKCS #1.
func (c *Client) NewSigner(ctx context.Context, key string, version uint32) (crypto.Signer, error) {
	response, scheme, err := c.getSigningKey(ctx, key, version)
	if err != nil {
		return nil, err
	}

	block, _ := pem.Decode([]byte(response.Pem))
	if block == nil {
		return nil, unreadableAnswer()
	}

	var public crypto.PublicKey
	if response.Algorithm == pb.Algorithm_ALGORITHM_EC_SIGN_SECP256K1_SHA256 {
		public = PKIXPublicKey(block.Bytes)
	} else if public, err = x509.ParsePKIXPublicKey(block.Bytes); err != nil {
		return nil, unreadableAnswer()
	}

	return &signer{c.crypto, c.fullKeyName(key), response.Version, response.Algorithm, scheme, public}, nil
}

// PKIXPublicKey is a SubjectPublicKeyInfo in DER. A signer has such a public key for secp256k1, which Go's standard library lacks.
type PKIXPublicKey []byte

// Equal is the method that [crypto.PublicKey] describes.
func (k PKIXPublicKey) Equal(other crypto.PublicKey) bool {
	der, ok := other.(PKIXPublicKey)
	return ok && bytes.Equal(k, der)
}

type signer struct {
	stub      pb.CryptoClient
	key       string
	version   uint32
	algorithm pb.Algorithm
	scheme    signatureScheme
	public    crypto.PublicKey
}

func (s *signer) Public() crypto.PublicKey { return s.public }

func (s *signer) Sign(_ io.Reader, digest []byte, options crypto.SignerOpts) ([]byte, error) {
	scheme, err := s.chooseScheme(options)
	if err != nil {
		return nil, err
	}

	request := &pb.SignVersionRequest{Name: s.key, Version: s.version, Digest: digest}
	if s.scheme.hash == 0 {
		request.Data = present(digest)
		request.Digest = nil
	}

	if scheme != nil {
		response, err := s.stub.SignWithOptions(context.Background(), &pb.SignWithOptionsRequest{Request: request, Scheme: scheme})
		return response.GetSignature(), err
	}
	response, err := s.stub.SignVersion(context.Background(), request)
	return response.GetSignature(), err
}

// chooseScheme returns nil if SignVersion is enough, because clusters below feature level 8 have no SignWithOptions.
func (s *signer) chooseScheme(options crypto.SignerOpts) (*pb.SignatureScheme, error) {
	switch s.algorithm {
	case pb.Algorithm_ALGORITHM_RSA_SIGN_2048, pb.Algorithm_ALGORITHM_RSA_SIGN_3072, pb.Algorithm_ALGORITHM_RSA_SIGN_4096:
		return s.convertOptions(options)
	}
	if s.scheme.allows(options) {
		return nil, nil
	}
	if strings.HasPrefix(s.scheme.jwa, "ES") {
		return s.convertOptions(options)
	}
	return nil, s.refuse("signs only as %s, but the options ask for another hash, padding, salt length or context: "+
		"set SignatureAlgorithm in the x509 template, or SupportedSignatureAlgorithms in the tls.Certificate", s.scheme.jwa)
}

var signatureHashes = map[crypto.Hash]pb.SignatureHash{
	crypto.SHA256: pb.SignatureHash_SIGNATURE_HASH_SHA256,
	crypto.SHA384: pb.SignatureHash_SIGNATURE_HASH_SHA384,
	crypto.SHA512: pb.SignatureHash_SIGNATURE_HASH_SHA512,
}

// convertOptions reads the options as crypto/rsa does, where PSSSaltLengthAuto signs with the longest salt.
func (s *signer) convertOptions(options crypto.SignerOpts) (*pb.SignatureScheme, error) {
	if options == nil || signatureHashes[options.HashFunc()] == pb.SignatureHash_SIGNATURE_HASH_UNSPECIFIED {
		return nil, s.refuse("signs with SHA-256, SHA-384 or SHA-512: name one of them in the options")
	}

	scheme := &pb.SignatureScheme{Hash: signatureHashes[options.HashFunc()]}
	public, isRSA := s.public.(*rsa.PublicKey)
	pss, isPSS := options.(*rsa.PSSOptions)
	switch {
	case isRSA && isPSS:
		scheme.Padding = pb.SignaturePadding_SIGNATURE_PADDING_PSS
		switch pss.SaltLength {
		case rsa.PSSSaltLengthEqualsHash, pss.Hash.Size():
			scheme.SaltLength = pb.SaltLength_SALT_LENGTH_DIGEST
		case rsa.PSSSaltLengthAuto, public.Size() - pss.Hash.Size() - 2: // RFC 8017 section 9.1.1
			scheme.SaltLength = pb.SaltLength_SALT_LENGTH_MAX
		default:
			return nil, s.refuse("cannot sign with a salt of %d bytes: use rsa.PSSSaltLengthEqualsHash or rsa.PSSSaltLengthAuto", pss.SaltLength)
		}
	case isRSA:
		scheme.Padding = pb.SignaturePadding_SIGNATURE_PADDING_PKCS1
	case isPSS:
		return nil, s.refuse("is not an RSA key: pass a crypto.Hash instead of rsa.PSSOptions")
	}

	return scheme, nil
}

func (s *signer) refuse(format string, args ...any) error {
	return newError(codes.InvalidArgument, reasonBadRequest, s.key+" "+fmt.Sprintf(format, args...))
}

// allows is false if the signature would not verify under the options. A node's default PSS salt is as long as the hash.
func (s signatureScheme) allows(options crypto.SignerOpts) bool {
	isPSS := strings.HasPrefix(s.jwa, "PS")
	switch o := options.(type) {
	case nil:
		return !isPSS
	case *rsa.PSSOptions:
		return isPSS && o.Hash == s.hash &&
			(o.SaltLength == rsa.PSSSaltLengthAuto || o.SaltLength == rsa.PSSSaltLengthEqualsHash || o.SaltLength == s.hash.Size())
	case *ed25519.Options:
		return s.hash == 0 && o.Hash == 0 && o.Context == ""
	}
	return !isPSS && options.HashFunc() == s.hash
}

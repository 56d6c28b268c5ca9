// Signatures, HMACs and JWTs.

package claviger

import (
	"context"
	"crypto"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"

	pb "example.org/claviger.git/client/go/clavigerv1"
	"google.golang.org/grpc/codes"
)

// Sign signs up to 64 KiB with the key's primary version, or computes their HMAC. Keep the version beside the signature.
// ECDSA signatures are in DER.
func (c *Client) Sign(ctx context.Context, key string, data []byte) (*pb.SignResponse, error) {
	return c.crypto.Sign(ctx, &pb.SignRequest{Name: c.fullKeyName(key), Data: present(data)})
}

// SignVersion is [Client.Sign] with a chosen version, so that an HMAC stays the same after a rotation. Version 0 is the primary one.
func (c *Client) SignVersion(ctx context.Context, key string, version uint32, data []byte) (*pb.SignResponse, error) {
	return c.crypto.SignVersion(ctx, &pb.SignVersionRequest{Name: c.fullKeyName(key), Version: version, Data: present(data)})
}

// SignJWS is as [Client.Sign], with the form of signature that JWTs have (RFC 7518 section 3.4). Version 0 is the primary one.
// [Client.Verify] does not take this form of an ECDSA signature: verify it with the key set.
func (c *Client) SignJWS(ctx context.Context, key string, version uint32, data []byte) (*pb.SignResponse, error) {
	return c.crypto.SignVersion(ctx, &pb.SignVersionRequest{
		Name: c.fullKeyName(key), Version: version, Data: present(data), Format: pb.SignatureFormat_SIGNATURE_FORMAT_JWS,
	})
}

// Verify returns nil only if this version has made the signature, else [ErrBadSignature]. Version 0 is the primary one.
func (c *Client) Verify(ctx context.Context, key string, version uint32, data, signature []byte) error {
	_, err := c.crypto.Verify(ctx, &pb.VerifyRequest{Name: c.fullKeyName(key), Version: version, Data: present(data), Signature: signature})
	return err
}

// present turns nil into empty data. Protobuf would leave the field out.
func present(data []byte) []byte {
	if data == nil {
		return []byte{}
	}
	return data
}

// SignJWT returns a JWT with the claims, which encoding/json must encode as an object. Its "kid" names the primary version as
// [Client.GetPublicKeySet] does. It makes two calls, one for the version and one for the signature, so it follows rotations.
func (c *Client) SignJWT(ctx context.Context, key string, claims any) (string, error) {
	return c.SignJWTWithHeaders(ctx, key, claims, nil)
}

// SignJWTWithHeaders is [Client.SignJWT] with more header parameters, or another "typ", such as "at+jwt" (RFC 9068).
// It refuses "alg" and "kid", which the key decides, and "b64", which would change what is signed.
func (c *Client) SignJWTWithHeaders(ctx context.Context, key string, claims any, headers map[string]any) (string, error) {
	for _, name := range []string{"alg", "kid", "b64"} {
		if _, ok := headers[name]; ok {
			return "", newError(codes.InvalidArgument, reasonBadRequest, fmt.Sprintf("the header %q cannot be set: remove it, or build the token with SignJWS", name))
		}
	}

	payload, err := json.Marshal(claims)
	if err != nil {
		return "", newError(codes.InvalidArgument, reasonBadRequest, "the claims cannot be encoded: "+err.Error())
	}
	if payload[0] != '{' {
		return "", newError(codes.InvalidArgument, reasonBadRequest, "the claims must be a map or a struct")
	}

	public, scheme, err := c.getSigningKey(ctx, key, 0)
	if err != nil {
		return "", err
	}

	kid := fmt.Sprintf("%s/versions/%d", c.fullKeyName(key), public.Version)
	parameters := map[string]any{"alg": scheme.jwa, "kid": kid, "typ": "JWT"}
	maps.Copy(parameters, headers)
	header, err := json.Marshal(parameters)
	if err != nil {
		return "", newError(codes.InvalidArgument, reasonBadRequest, "the headers cannot be encoded: "+err.Error())
	}

	encode := base64.RawURLEncoding.EncodeToString
	input := encode(header) + "." + encode(payload)
	signed, err := c.SignJWS(ctx, key, public.Version, []byte(input))
	if err != nil {
		return "", err
	}
	return input + "." + encode(signed.Signature), nil
}

type signatureScheme struct {
	jwa  string      // its name in a JWT
	hash crypto.Hash // 0 if it signs the whole message
}

// signatureSchemes has the default scheme of each algorithm.
var signatureSchemes = map[pb.Algorithm]signatureScheme{
	pb.Algorithm_ALGORITHM_EC_SIGN_ED25519:            {"EdDSA", 0},
	pb.Algorithm_ALGORITHM_EC_SIGN_P256_SHA256:        {"ES256", crypto.SHA256},
	pb.Algorithm_ALGORITHM_EC_SIGN_P384_SHA384:        {"ES384", crypto.SHA384},
	pb.Algorithm_ALGORITHM_EC_SIGN_P521_SHA512:        {"ES512", crypto.SHA512},
	pb.Algorithm_ALGORITHM_EC_SIGN_SECP256K1_SHA256:   {"ES256K", crypto.SHA256},
	pb.Algorithm_ALGORITHM_RSA_SIGN_2048:              {"PS256", crypto.SHA256},
	pb.Algorithm_ALGORITHM_RSA_SIGN_3072:              {"PS256", crypto.SHA256},
	pb.Algorithm_ALGORITHM_RSA_SIGN_4096:              {"PS256", crypto.SHA256},
	pb.Algorithm_ALGORITHM_RSA_SIGN_PSS_2048_SHA256:   {"PS256", crypto.SHA256},
	pb.Algorithm_ALGORITHM_RSA_SIGN_PSS_3072_SHA256:   {"PS256", crypto.SHA256},
	pb.Algorithm_ALGORITHM_RSA_SIGN_PSS_4096_SHA256:   {"PS256", crypto.SHA256},
	pb.Algorithm_ALGORITHM_RSA_SIGN_PSS_4096_SHA512:   {"PS512", crypto.SHA512},
	pb.Algorithm_ALGORITHM_RSA_SIGN_PKCS1_2048_SHA256: {"RS256", crypto.SHA256},
	pb.Algorithm_ALGORITHM_RSA_SIGN_PKCS1_3072_SHA256: {"RS256", crypto.SHA256},
	pb.Algorithm_ALGORITHM_RSA_SIGN_PKCS1_4096_SHA256: {"RS256", crypto.SHA256},
	pb.Algorithm_ALGORITHM_RSA_SIGN_PKCS1_4096_SHA512: {"RS512", crypto.SHA512},
}

func (c *Client) getSigningKey(ctx context.Context, key string, version uint32) (*pb.GetPublicKeyResponse, signatureScheme, error) {
	public, err := c.GetPublicKey(ctx, key, version)
	scheme, ok := signatureSchemes[public.GetAlgorithm()]
	if err == nil && !ok {
		err = newError(codes.InvalidArgument, reasonBadRequest, fmt.Sprintf("%s is %v: use a signing key of ECDSA, Ed25519 or RSA", key, public.Algorithm))
	}
	return public, scheme, err
}

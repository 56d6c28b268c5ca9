// Creating, reading, rotating and destroying keys, and their public halves.

package claviger

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"iter"
	"time"

	pb "example.org/claviger.git/client/go/clavigerv1"
	"google.golang.org/protobuf/proto"
)

const (
	// With less time left, a further call might end with the deadline instead of the node's reason.
	rotationTimeLeftMin = 1500 * time.Millisecond
	rotationPause       = 250 * time.Millisecond
)

// CreateKey creates a key with its first version; AES-256-GCM unless the request names an algorithm. It fails with
// [ErrAlreadyExists] if the name is taken. An RSA key can take several seconds: give the client a longer deadline for that.
func (c *Client) CreateKey(ctx context.Context, request *pb.CreateKeyRequest) (*pb.Key, error) {
	named := &pb.CreateKeyRequest{}
	proto.Merge(named, request)
	named.Name = c.fullKeyName(named.Name)
	response, err := c.keys.CreateKey(ctx, named)
	return response.GetKey(), err
}

// GetKey returns a key without its material.
func (c *Client) GetKey(ctx context.Context, key string) (*pb.Key, error) {
	response, err := c.keys.GetKey(ctx, &pb.GetKeyRequest{Name: c.fullKeyName(key)})
	return response.GetKey(), err
}

// RotateKey adds a version, which encrypts or signs from now on. Older versions still decrypt and verify.
//
// Under the rule rotate_after_backup, the call waits for a copy of the new version. If none comes within the deadline, it fails
// with [ErrRotationWaiting]. Repeating it then adds no further version.
func (c *Client) RotateKey(ctx context.Context, key string) (*pb.Key, error) {
	request := &pb.RotateKeyRequest{Name: c.fullKeyName(key), RequestId: make([]byte, 16)}
	rand.Read(request.RequestId)

	ctx, cancel := context.WithTimeout(ctx, c.deadline)
	defer cancel()
	deadline, _ := ctx.Deadline()

	// One node gets only a part of the deadline, and a backup may take longer.
	for {
		response, err := c.keys.RotateKey(ctx, request)
		if !errors.Is(err, ErrRotationWaiting) || time.Until(deadline) < rotationTimeLeftMin {
			return response.GetKey(), err
		}

		select {
		case <-ctx.Done():
		case <-time.After(rotationPause):
		}
	}
}

// DestroyKey schedules all versions of a key for destruction, and they stop working immediately. An administrator can restore them
// until the key's waiting period ends, which is 30 days by default. A second call fails with the reason destroy_scheduled.
func (c *Client) DestroyKey(ctx context.Context, key string) (*pb.Key, error) {
	response, err := c.keys.DestroyKeyVersion(ctx, &pb.DestroyKeyVersionRequest{Name: c.fullKeyName(key), AllVersions: true})
	return response.GetKey(), err
}

// ListKeys yields the keys of a tenant that the caller may see, and ends after an error. An empty tenant means the configured one.
// Each page is a call with its own deadline.
func (c *Client) ListKeys(ctx context.Context, tenant string) iter.Seq2[*pb.Key, error] {
	return func(yield func(*pb.Key, error) bool) {
		request := &pb.ListKeysRequest{Parent: fullTenantName(cmp.Or(tenant, c.tenant))}
		for {
			page, err := c.keys.ListKeys(ctx, request)
			if err != nil {
				yield(nil, err)
				return
			}

			for _, key := range page.Keys {
				if !yield(key, nil) {
					return
				}
			}

			if request.PageToken = page.NextPageToken; len(request.PageToken) == 0 {
				return
			}
		}
	}
}

// GetPublicKey returns the public key of a version in PEM. Version 0 is the primary one.
func (c *Client) GetPublicKey(ctx context.Context, key string, version uint32) (*pb.GetPublicKeyResponse, error) {
	return c.keys.GetPublicKey(ctx, &pb.GetPublicKeyRequest{Name: c.fullKeyName(key), Version: version})
}

// GetPublicKeySet returns the public keys of the newest 16 versions that verify, as a JWK Set in JSON.
func (c *Client) GetPublicKeySet(ctx context.Context, key string) (string, error) {
	response, err := c.keys.GetPublicKeySet(ctx, &pb.GetPublicKeySetRequest{Name: c.fullKeyName(key)})
	return response.GetJwks(), err
}

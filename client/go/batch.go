// Batches of any size, sent in parts that a node accepts.

package claviger

import (
	"context"
	"fmt"

	pb "example.org/claviger.git/client/go/clavigerv1"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// A node's limits for one call. The client also counts names and contexts, so that a request stays below gRPC's 4 MiB.
const (
	batchItemsMax = 100
	batchBytesMax = 3 << 20
)

// EncryptItem is one message of [Client.EncryptBatch].
type EncryptItem struct {
	Key       string
	Plaintext Secret
	Context   EncryptionContext
}

// DecryptItem is one ciphertext of [Client.DecryptBatch].
type DecryptItem struct {
	Key        string
	Ciphertext []byte
	Context    EncryptionContext
}

// SignItem is one message of [Client.SignBatch].
type SignItem struct {
	Key  string
	Data Secret
	// Version 0 is the primary one.
	Version uint32
}

// Result is the outcome of one item of a batch.
type Result[T any] struct {
	Value T
	Err   error
}

// EncryptBatch encrypts any number of items. The results have the order of the items, and each can fail alone.
// It makes one call per 100 items or 3 MiB, each with its own deadline. If a whole call fails, it returns only that error.
func (c *Client) EncryptBatch(ctx context.Context, items []EncryptItem) ([]Result[*pb.EncryptResponse], error) {
	requests := make([]*pb.EncryptRequest, len(items))
	for i, item := range items {
		requests[i] = &pb.EncryptRequest{Name: c.fullKeyName(item.Key), Plaintext: item.Plaintext, Context: item.Context.pairs()}
	}
	return sendInParts(requests, func(part []*pb.EncryptRequest) ([]Result[*pb.EncryptResponse], error) {
		response, err := c.crypto.BatchEncrypt(ctx, &pb.BatchEncryptRequest{Requests: part})
		return batchResults(response.GetResults(), func(r *pb.EncryptResponse) *pb.EncryptResponse { return r }), err
	})
}

// DecryptBatch is as [Client.EncryptBatch]. Its values are the plaintexts.
func (c *Client) DecryptBatch(ctx context.Context, items []DecryptItem) ([]Result[Secret], error) {
	requests := make([]*pb.DecryptRequest, len(items))
	for i, item := range items {
		requests[i] = &pb.DecryptRequest{Name: c.fullKeyName(item.Key), Ciphertext: item.Ciphertext, Context: item.Context.pairs()}
	}
	return sendInParts(requests, func(part []*pb.DecryptRequest) ([]Result[Secret], error) {
		response, err := c.crypto.BatchDecrypt(ctx, &pb.BatchDecryptRequest{Requests: part})
		return batchResults(response.GetResults(), func(r *pb.DecryptResponse) Secret { return r.Plaintext }), err
	})
}

// ReEncryptBatch is as [Client.EncryptBatch].
func (c *Client) ReEncryptBatch(ctx context.Context, items []ReEncryptItem) ([]Result[*pb.ReEncryptResponse], error) {
	requests := make([]*pb.ReEncryptRequest, len(items))
	for i, item := range items {
		requests[i] = c.reEncryptRequest(item)
	}
	return sendInParts(requests, func(part []*pb.ReEncryptRequest) ([]Result[*pb.ReEncryptResponse], error) {
		response, err := c.crypto.BatchReEncrypt(ctx, &pb.BatchReEncryptRequest{Requests: part})
		return batchResults(response.GetResults(), func(r *pb.ReEncryptResponse) *pb.ReEncryptResponse { return r }), err
	})
}

// SignBatch computes the HMAC or the signature of each item, like [Client.SignVersion]. It splits the items like
// [Client.EncryptBatch]. An item fails if its key is in an HSM. The cluster needs feature level 10.
func (c *Client) SignBatch(ctx context.Context, items []SignItem) ([]Result[*pb.SignResponse], error) {
	requests := make([]*pb.SignVersionRequest, len(items))
	for i, item := range items {
		requests[i] = &pb.SignVersionRequest{Name: c.fullKeyName(item.Key), Version: item.Version, Data: present(item.Data)}
	}
	return sendInParts(requests, func(part []*pb.SignVersionRequest) ([]Result[*pb.SignResponse], error) {
		response, err := c.crypto.BatchSign(ctx, &pb.BatchSignRequest{Requests: part})
		return batchResults(response.GetResults(), func(r *pb.SignResponse) *pb.SignResponse { return r }), err
	})
}

// sendInParts fails if a result is missing: callers match items and results by their order.
func sendInParts[Request proto.Message, T any](requests []Request, send func([]Request) ([]Result[T], error)) ([]Result[T], error) {
	results := make([]Result[T], 0, len(requests))
	for len(results) < len(requests) {
		rest := requests[len(results):]
		count := countFitting(rest)
		if count == 0 {
			message := fmt.Sprintf("the item has %d bytes, but its data may have 64 KiB: for a file, use NewEncryptingReader or NewDecryptingReader", proto.Size(rest[0]))
			results = append(results, Result[T]{Err: newError(codes.InvalidArgument, "too_long", message)})
			continue
		}

		part, err := send(rest[:count])
		if err != nil {
			return nil, err
		}
		if len(part) != count {
			return nil, unreadableAnswer()
		}
		results = append(results, part...)
	}

	return results, nil
}

// countFitting returns how many of the first requests fit into one call.
func countFitting[Request proto.Message](requests []Request) int {
	size := 0
	for i, request := range requests {
		if size += proto.Size(request); i == batchItemsMax || size > batchBytesMax {
			return i
		}
	}
	return len(requests)
}

type itemOutcome[Response any] interface {
	GetResponse() *Response
	GetError() *pb.ItemError
}

func batchResults[Response, T any, O itemOutcome[Response]](outcomes []O, value func(*Response) T) []Result[T] {
	results := make([]Result[T], len(outcomes))
	for i, o := range outcomes {
		if e := o.GetError(); e != nil {
			results[i].Err = newError(codes.Code(e.Code), Reason(e.Reason), e.Message)
		} else if o.GetResponse() == nil {
			results[i].Err = unreadableAnswer()
		} else {
			results[i].Value = value(o.GetResponse())
		}
	}
	return results
}

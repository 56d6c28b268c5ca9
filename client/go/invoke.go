// The client as the connection of generated stubs: it adds request_id and min_revision.

package claviger

import (
	"context"
	"crypto/rand"
	"slices"
	"time"

	pb "example.org/claviger.git/client/go/clavigerv1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

var _ grpc.ClientConnInterface = (*Client)(nil)

// Invoke is for the stubs: clavigerv1.NewKeysClient(client) has the failover, deadline, revisions and errors of the client's own
// methods. A change gets a request_id unless it has one. The caller's request is not modified.
func (c *Client) Invoke(ctx context.Context, method string, args, reply any, options ...grpc.CallOption) error {
	// An attempt that has lost a race may still read its request after this function has returned.
	request := proto.Clone(args.(proto.Message))
	response := reply.(proto.Message)
	message := request.ProtoReflect()
	if !message.IsValid() {
		return newError(codes.InvalidArgument, reasonBadRequest, "the request is nil")
	}
	read := readOptions(message)
	ownMinRevision := read.GetMinRevision()
	if read != nil {
		read.MinRevision = max(ownMinRevision, c.Revision())
	}
	if id := message.Descriptor().Fields().ByName("request_id"); id != nil && !message.Has(id) {
		random := make([]byte, 16)
		rand.Read(random)
		message.Set(id, protoreflect.ValueOfBytes(random))
	}
	policy := choosePolicy(method, request)
	// Stubs pass one option. Others, such as grpc.Header, write to the caller's variables, so attempts must not overlap.
	if len(options) > 1 {
		policy = min(policy, sequential)
	}
	send := func(ctx context.Context, connection *connection, into proto.Message) (any, error) {
		if isSigning(method) {
			// The call cancels ctx when this attempt ends.
			defer time.AfterFunc(askAboutHSMEvery, func() { connection.watchHSMWait(ctx) }).Stop()
		}
		request := request
		if read != nil && c.floor.isGivenUp() {
			request = proto.Clone(request)
			readOptions(request.ProtoReflect()).MinRevision = max(ownMinRevision, c.floor.required.Load())
		}

		var headers metadata.MD
		err := connection.conn.Invoke(ctx, method, request, into, append(slices.Clip(options), grpc.Header(&headers))...)
		switch {
		case err != nil && errorInfo(status.Convert(err)).GetMetadata()[cutOffMetadata] != "":
			c.floor.recordRefusal()
		case err == nil && len(headers[cutOffHeader]) > 0:
			c.preferNodeThatServes(c.near, c.far)
		case read != nil && (err == nil || isRefusalOfCurrentNode(err)):
			c.floor.restore()
		}
		// This counts as an answer, since an older call can replace this one. During an upgrade the newer nodes may all be sealed.
		if method == pb.Crypto_GenerateFileKey_FullMethodName && status.Code(err) == codes.Unimplemented {
			return nil, nil
		}
		return into, err
	}
	answer, err := c.callWithFailover(ctx, policy,
		func(ctx context.Context, c *connection) (any, error) { return send(ctx, c, response) },
		func(ctx context.Context, c *connection) (any, error) {
			return send(ctx, c, response.ProtoReflect().New().Interface())
		})
	if err != nil {
		if _, cause := proto.Marshal(request); cause != nil {
			return newError(codes.InvalidArgument, reasonBadRequest, "names and contexts must be UTF-8: "+cause.Error())
		}
		return err
	}
	if answer == nil {
		return newError(codes.Unimplemented, "", unknownCallMessage)
	}
	if answer != reply {
		proto.Reset(response)
		proto.Merge(response, answer.(proto.Message))
	}
	// A node reports its status without a quorum. That revision may be ahead of other nodes, so later reads must not wait for it.
	if r, ok := reply.(interface{ GetRevision() uint64 }); ok && method != pb.Cluster_GetClusterStatus_FullMethodName {
		c.floor.observe(r.GetRevision())
	}
	return nil
}

// readOptions also looks into a request that wraps another, such as SignWithOptionsRequest. It returns nil if there are none.
func readOptions(message protoreflect.Message) *pb.ReadOptions {
	fields := message.Descriptor().Fields()
	if read := fields.ByName("read"); read != nil {
		return message.Mutable(read).Message().Interface().(*pb.ReadOptions)
	}
	if inner := fields.ByName("request"); inner != nil && inner.Message() != nil && message.Has(inner) {
		return readOptions(message.Mutable(inner).Message())
	}
	return nil
}

// NewStream is for the stubs. The stream stays with the first node that accepts a connection, has no deadline but that of its
// context, and is not repeated. Its messages and errors are passed as they are. If its node is unavailable, the next stream goes elsewhere.
func (c *Client) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption) (grpc.ClientStream, error) {
	open := func(attempt context.Context, connection *connection) (any, error) {
		leave := grpc.OnFinish(func(err error) {
			if isNodeUnavailable(status.Convert(err)) {
				connection.node.leave(connection)
				c.skip(connection.node)
			}
		})

		headers, _ := metadata.FromOutgoingContext(attempt)
		stream, err := connection.conn.NewStream(metadata.NewOutgoingContext(ctx, headers), desc, method, append(slices.Clip(options), leave)...)
		if err == nil {
			connection.users.Add(1)
			context.AfterFunc(stream.Context(), connection.release)
		}
		return stream, err
	}

	// Attempts must not overlap, because the stream of the slower one would stay open.
	stream, err := c.callWithFailover(ctx, min(choosePolicy(method, nil), sequential), open, open)
	if err != nil {
		return nil, err
	}
	return stream.(grpc.ClientStream), nil
}

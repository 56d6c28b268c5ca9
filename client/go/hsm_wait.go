// Stays with a node that waits for a slow HSM. The nodes share that device, so a second request would only double its work.

package claviger

import (
	"context"
	"time"

	pb "example.org/claviger.git/client/go/clavigerv1"
	"google.golang.org/grpc/health/grpc_health_v1"
)

const (
	// The health check that passes while a node has signatures that wait for its HSM.
	waitsForHSM = "claviger.hsm.waiting"
	// Well below hedgeDelay.
	askAboutHSMEvery = 100 * time.Millisecond
	// At the first question, the node may still be checking the caller's right.
	hsmDenialsMax = 2
)

func isSigning(method string) bool {
	return method == pb.Crypto_Sign_FullMethodName || method == pb.Crypto_SignVersion_FullMethodName ||
		method == pb.Crypto_SignWithOptions_FullMethodName
}

// watchHSMWait keeps the connection from counting as silent while its node waits for the HSM. It ends with ctx.
func (c *connection) watchHSMWait(ctx context.Context) {
	for denials := 0; denials < hsmDenialsMax; {
		answer, _ := grpc_health_v1.NewHealthClient(c.conn).Check(ctx, &grpc_health_v1.HealthCheckRequest{Service: waitsForHSM})
		if answer.GetStatus() == grpc_health_v1.HealthCheckResponse_SERVING {
			c.node.mu.Lock()
			c.answeredAt = time.Now()
			c.node.mu.Unlock()
		} else {
			denials++
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(askAboutHSMEvery):
		}
	}
}

package claviger

import (
	"testing"
	"time"
)

func TestTheFloorIsGivenUpAfterARefusalUntilANewRevisionArrives(t *testing.T) {
	var floor revisionFloor
	floor.observe(7)
	floor.recordRefusal()
	if floor.isGivenUp() {
		t.Fatal("current nodes had no time to answer")
	}

	earlier := time.Now().Add(-currentNodeWait)
	floor.refusedAt.Store(&earlier)
	floor.observe(5)
	if !floor.isGivenUp() {
		t.Fatal("the cut-off node's revision has restored the floor")
	}

	floor.observe(8)
	if floor.isGivenUp() {
		t.Fatal("a new revision has not restored the floor")
	}
}

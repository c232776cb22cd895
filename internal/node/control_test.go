package node

import (
	"testing"

	"dfs/internal/api/control"
)

// A lower number of replicas needs approval of the loss as it is when the node applies the change.
func TestConcurrentChangesOfReplicas(t *testing.T) {
	c := newSerialCluster(t, 1)
	set := func(count int, consent control.Consent, before int) string {
		t.Helper()
		req := control.ReplicasRequest{Count: count, Consent: consent}
		reply, err := control.SetReplicas.Call(t.Context(), c.config[1].Data, req)
		if err != nil || reply.Old != before {
			t.Fatalf("before %+v there were %d replicas, want %d: %v", req, reply.Old, before, err)
		}
		return reply.Loss
	}
	set(2, control.Consent{DryRun: true}, 3)
	first := set(2, control.Consent{Ask: true}, 3)
	set(5, control.Consent{Ask: true}, 3)
	second := set(2, control.Consent{Ask: true, Approved: first}, 5)
	set(2, control.Consent{Ask: true, Approved: second}, 5)
	set(2, control.Consent{DryRun: true}, 2)
}

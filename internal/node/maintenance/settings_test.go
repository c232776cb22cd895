package maintenance

import (
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/hlc"
)

// setPolicy sets a policy that keeps every moment for a time, and nothing older.
func (w *world) setPolicy(t *Tasks, all time.Duration) error {
	none := new(time.Duration)
	_, err := t.SetRetention(w.Context(), control.RetentionRequest{All: &all, Hourly: none, Daily: none})
	return err
}

func (w *world) setBudget(bytes uint64) {
	_, err := w.nodes[far].SetRetention(w.Context(), control.RetentionRequest{Budget: &bytes})
	w.must(err)
}

// An approval holds only for the policy that the user has seen.
func TestPolicyChangesWhileUserIsAsked(t *testing.T) {
	simulate(t, func(w *world) {
		shorten := func(consent control.Consent, want time.Duration) control.RetentionReply {
			w.Helper()
			req := control.RetentionRequest{All: new(time.Hour), Consent: consent}
			reply, err := w.nodes[far].SetRetention(w.Context(), req)
			w.must(err)
			got := w.nodes[near].Retention(w.Context()).Policy.All
			if got != want || reply.Applied != (want == time.Hour) {
				w.Fatalf("with %+v: the reply is %+v and the policy %v, want %v", consent, reply, got, want)
			}
			return reply
		}
		w.keepAll(2 * time.Hour)
		shorten(control.Consent{DryRun: true}, 2*time.Hour)
		first := shorten(control.Consent{Ask: true}, 2*time.Hour)
		w.keepAll(100 * time.Hour)
		second := shorten(control.Consent{Ask: true, Approved: first.Loss}, 100*time.Hour)
		w.pass(time.Minute) // the user takes a while to answer
		shorten(control.Consent{Ask: true, Approved: second.Loss}, time.Hour)

		w.keepAll(time.Minute)
		shorten(control.Consent{Ask: true}, time.Hour) // a longer policy needs no approval
	})
}

// The loss goes by the node's time, since the system clock may have jumped back.
func TestPolicyLossUsesTimeOfNode(t *testing.T) {
	const day = 24 * time.Hour
	present := &control.Retention{Policy: control.Policy{All: 30 * day}, From: hlc.FromTime(time.Now())}
	loss := policyLoss(present, control.Policy{All: day}, hlc.FromTime(time.Now().Add(10*day)))
	if loss == nil || loss.From <= present.From {
		t.Errorf("the loss is %+v", loss)
	}
}

package control

// Consent says whether a server may apply a change that discards history or replicas. The zero
// value allows any loss, which suits a program or a command with --yes.
//
// The server decides in the same request in which it applies the change. A command that asked first
// and sent the change afterwards would act on an old answer. For example, a user agrees to shorten
// the policy from 7 days to 6, and while the question is on the screen a colleague raises the policy
// to a year. The server then finds another loss than the approved loss, and the user is asked again.
type Consent struct {
	DryRun   bool   `cbor:",omitempty"` // report the loss, and change nothing
	Ask      bool   `cbor:",omitempty"` // apply the change only if nothing is lost, or if the loss is Approved
	Approved string `cbor:",omitempty"` // the Decision.Loss that the user has agreed to
}

// A Decision is a server's answer to a Consent.
type Decision struct {
	Applied bool
	// Loss is an opaque name of the history that the change discards. It is "" if the change discards
	// nothing, or if the Consent did not need an estimate. The name covers the place and the settings
	// but no sizes or times, because those change constantly on a busy filesystem.
	Loss string
}

// NeedsEstimate reports whether the server must find out what the change would discard.
func (c Consent) NeedsEstimate() bool { return c.DryRun || c.Ask }

// Decide returns whether to apply a change with the given loss; see Decision.Loss.
func (c Consent) Decide(loss string) Decision {
	allowed := !c.Ask || loss == "" || loss == c.Approved
	return Decision{Applied: allowed && !c.DryRun, Loss: loss}
}

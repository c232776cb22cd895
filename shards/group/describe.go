package group

import (
	"fmt"

	"dfs/internal/leaf/errs"
)

var actionNames = map[Action]string{
	Begin: "begin", Import: "import", Seal: "seal", Activate: "activate", Drop: "drop", Rewind: "rewind",
	Revive: "revive", Borrow: "borrow", Complete: "complete", Unseal: "unseal", Discard: "discard",
}

// Describe formats a logged operation with dataLen bytes of data on one line. application formats
// the operations of the application.
func Describe(op []byte, dataLen int, application func(op []byte) string) string {
	switch {
	case isEnvelope(op):
		if e, ok := decodeEnvelope(op); ok {
			text := fmt.Sprintf("refused (%v)", e.Refusal)
			if e.Refusal == errs.OK {
				text = application(e.Op)
			}
			return fmt.Sprintf("%s [for %d.%d.%d lane=%d seals=%d]",
				text, e.Origin, e.Incarnation, e.Counter, e.Lane, e.Seals)
		}
	case isCode(op, codePut):
		if p, ok := decodePut(op); ok {
			return fmt.Sprintf("registry key=%q revision=%d (%d bytes)", p.Key, p.Revision, len(p.Value))
		}
	case isCode(op, codeFence):
		if f, ok := decodeFence(op); ok {
			return fmt.Sprintf("fence origin=%d mount=%d", f.Origin, f.Mount)
		}
	case isCode(op, codeStep):
		if s, ok := decodeStep(op, dataLen); ok && actionNames[s.Action] != "" {
			return fmt.Sprintf("%s move=%d attempt=%d seq=%d pieces=%d rows=%d",
				actionNames[s.Action], s.Move, s.Attempt, s.Seq, len(s.Pieces), len(s.Rows))
		}
	}
	return fmt.Sprintf("cannot decode: malformed group operation of %d bytes", len(op))
}

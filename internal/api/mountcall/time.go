package mountcall

import (
	"context"
	"fmt"

	"dfs/internal/leaf/hlc"
)

// Time resolves the text of a time.
var Time = Call[TimeRequest, TimeReply]{Method: "time", Repeatable: true}

// TimeRequest is the request of Time.
type TimeRequest struct {
	Text string // anything that @t= takes; "" and "now" are the present
	Zone string // the IANA name of the zone of a Text that has none; "" for the zone of the mount
	// Bound accepts a time that is not retained or is in the future, as the end of a range.
	Bound bool
	// Round replaces a time that is not retained with the latest moment before it that is, or with
	// the earliest.
	Round bool
}

// TimeReply is the reply of Time.
type TimeReply struct {
	At       hlc.Timestamp
	Earliest hlc.Timestamp // the first retained moment that the mount can show
	Now      hlc.Timestamp
}

// ResolveTime returns the retained moment that text names: anything that @t= takes, or "" for the
// present. It fails with errs.Invalid if text is neither a time nor a snapshot, with errs.Future,
// and with errs.BeforeBeginning if the moment is not retained; that hint names the nearest that is.
func ResolveTime(ctx context.Context, m Mount, text string) (hlc.Timestamp, error) {
	reply, err := Time.Do(ctx, m, TimeRequest{Text: text})
	return reply.At, err
}

// ResolveBound is ResolveTime for an end of a range, which may be any time.
func ResolveBound(ctx context.Context, m Mount, text string) (hlc.Timestamp, error) {
	reply, err := Time.Do(ctx, m, TimeRequest{Text: text, Bound: true})
	return reply.At, err
}

// FormatTime returns the text that names exactly a timestamp, in Unix seconds.
func FormatTime(at hlc.Timestamp) string { return fmt.Sprintf("%d.%09d", at/1e9, at%1e9) }

// FormatTimestamp returns the text that names a timestamp as dfs has recorded it. Unlike a time, it is
// neither rounded to a retained one nor refused after a clock was wrong.
func FormatTimestamp(at hlc.Timestamp) string { return "-0s=" + FormatTime(at) }

// TimestampName returns the name under which a directory shows its state at exactly a timestamp.
func TimestampName(at hlc.Timestamp) string { return "@t=" + FormatTimestamp(at) }

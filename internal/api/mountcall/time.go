package mountcall

import (
	"cmp"
	"context"
	"fmt"

	"dfs/internal/leaf/hlc"
)

// Time resolves the text of a time.
var Time = Call[TimeRequest, TimeReply]{Method: "time", Repeatable: true}

// TimeRequest is the request of Time.
type TimeRequest struct {
	Text string // anything that @t= takes; "" and "now" are the present
	Path string // the snapshots of the directories on this path count; "" is "."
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

// ResolveTime returns the retained moment that text names for a path: anything that @t= takes there,
// or "" for the present.
//
// It fails with errs.Invalid if text is neither a time nor a snapshot, with errs.Future,
// and with errs.BeforeBeginning if the moment is not retained; that hint names the nearest that is.
func ResolveTime(ctx context.Context, t Target, text string) (hlc.Timestamp, error) {
	reply, err := Time.Do(ctx, t.Mount, TimeRequest{Text: text, Path: t.pathFor(text)})
	return reply.At, err
}

// ResolveBound is ResolveTime for an end of a range, which may be any time.
func ResolveBound(ctx context.Context, t Target, text string) (hlc.Timestamp, error) {
	reply, err := Time.Do(ctx, t.Mount, TimeRequest{Text: text, Path: t.pathFor(text), Bound: true})
	return reply.At, err
}

// pathFor returns the path at which to look for a snapshot called text.
func (t Target) pathFor(text string) string {
	switch text {
	case "":
		return ""
	case t.Time: // a directory further down may have a snapshot with the same name
		return cmp.Or(t.timePath, t.Path)
	}
	return t.Path
}

// FormatTime returns the text that names exactly a timestamp, in Unix seconds.
func FormatTime(at hlc.Timestamp) string { return fmt.Sprintf("%d.%09d", at/1e9, at%1e9) }

// FormatTimestamp returns the text that names a timestamp as dfs has recorded it. Unlike a time, it is
// neither rounded to a retained one nor refused after a clock was wrong.
func FormatTimestamp(at hlc.Timestamp) string { return "-0s=" + FormatTime(at) }

// TimestampName returns the name under which a directory shows its state at exactly a timestamp.
func TimestampName(at hlc.Timestamp) string { return "@t=" + FormatTimestamp(at) }

package history

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/timefmt"
	"dfs/namespace/retain"
)

// Spec is a parsed SPEC, the text after "@t=" in a name. Exactly one of At, Back and Version
// applies.
type Spec struct {
	At       hlc.Timestamp // an absolute time, if neither of the others applies
	Back     time.Duration // a span before now, if Relative returns true
	Version  ids.Version   // a position in the total order, if nonzero
	relative bool
}

// Relative reports whether s is a span before the current time.
func (s Spec) Relative() bool { return s.relative }

const specForms = "use a time like 2026-11-22, 2026-11-22T10:42 or 2026-11-22T10:42:07.5Z, unix seconds, " +
	"a span before now like -90s, -10m, -2h, -3d, -1w or -1h30m, v=VIEW.SEQ, or the name of a snapshot"

// ParseSpec reads a SPEC in one of the formats of docs/time-formats.md. Times without a zone are in
// the zone given. Errors are of kind Invalid and list the common formats.
func ParseSpec(text string, zone *time.Location) (Spec, error) {
	s, err := parseSpec(text, zone)
	if err != nil {
		return Spec{}, fmt.Errorf("%q %w; %s", text, err, specForms)
	}
	return s, nil
}

func parseSpec(text string, zone *time.Location) (Spec, error) {
	text, _ = timefmt.CutPosition(text)
	if span, ok := strings.CutPrefix(text, "-"); ok {
		back, err := hlc.ParseSpan(span)
		return Spec{Back: back, relative: true}, err
	}
	if back, ok := timefmt.ParseAgo(text); ok {
		return Spec{Back: back, relative: true}, nil
	}
	if version, ok := strings.CutPrefix(text, "v="); ok {
		v, err := ids.ParseVersion(version)
		if err != nil || v == 0 {
			return Spec{}, errs.New(errs.Invalid, "names no version")
		}
		return Spec{Version: v}, nil
	}
	t, err := timefmt.Parse(text, time.Now().In(zone))
	if err != nil {
		return Spec{}, err
	}
	return Spec{At: hlc.FromTime(t)}, nil
}

// timestampOf returns the timestamp that a user means by a time or a span, which was parsed from text.
// It fails with errs.Invalid if a wrong clock makes that uncertain.
func (h *History) timestampOf(s Spec, text string, zone *time.Location) (hlc.Timestamp, error) {
	now := h.store.Time()
	if s.Relative() {
		s.At = hlc.FromTime(now) - hlc.Timestamp(s.Back)
	} else if time.Since(now).Abs() > time.Second {
		// parseSpec completes a time such as "Sun 10:42" by the system clock. Either clock may be right.
		text, _ = timefmt.CutPosition(text)
		if own, err := timefmt.Parse(text, now.In(zone)); text != "" && (err != nil || hlc.FromTime(own) != s.At) {
			return 0, hint.Add(errs.New(errs.Invalid, "a clock has jumped, so the date of %q is uncertain", text),
				"write the whole date, and see dfs clock")
		}
	}
	return s.At, h.store.CheckTime(s.At, s.Relative())
}

// isSpec reports whether name is a SPEC on this node or on a node in another time zone. A new
// snapshot must not have such a name, because it would hide that time.
func (h *History) isSpec(name string) bool {
	return slices.ContainsFunc([]*time.Location{time.UTC, h.zone}, func(zone *time.Location) bool {
		_, err := parseSpec(name, zone)
		return err == nil || errors.Is(err, timefmt.ErrAmbiguous)
	})
}

// hasSnapshot reports whether this replica knows a snapshot of the root with the name. That takes
// precedence over a time: a later dfs may read its name as one. hasSnapshot does not
// wait, so times still resolve without a quorum.
func (h *History) hasSnapshot(ctx index.Scope, name string) bool {
	_, err := retain.FindSnapshot(h.store.Applied(ctx, ids.Namespace), ids.RootIno, name)
	return err == nil
}

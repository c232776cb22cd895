package history

import (
	"fmt"
	"strings"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// Time travel names. They can be looked up in every live directory but are never listed.
const (
	historyName   = "@history"
	snapshotsName = "@snapshots"
	timePrefix    = "@t="
	versionPrefix = "@v="
	gmtPrefix     = "@GMT-"
	gmtLayout     = "2006.01.02-15.04.05"
)

// versionLayout names the versions of a file in @history: RFC 3339 in UTC to the nanosecond, so
// that two versions never share a name and names sort by time.
const versionLayout = "2006-01-02T15:04:05.000000000Z"

// IsReserved reports whether a name is forbidden for directory entries.
func IsReserved(name string) bool {
	return IsVirtual(name) || strings.HasPrefix(name, timePrefix) || strings.HasPrefix(name, versionPrefix)
}

// IsVirtual reports whether a name is @history or @snapshots.
func IsVirtual(name string) bool { return name == historyName || name == snapshotsName }

// HasTime reports whether a name has the form of FILE@t=SPEC or one of its variants. The SPEC may be invalid.
func HasTime(name string) bool {
	_, timeTravel, _ := parseTimeTravelName(name, time.UTC)
	return timeTravel
}

// timeTravelName is a parsed name such as FILE@t=SPEC.
type timeTravelName struct {
	base string // the part before "@t="; empty for the directory itself
	text string // the part after "@t="
	spec Spec
	// anchored means that the name came from anchorName, and means exactly spec.At.
	anchored bool
}

// parseTimeTravelName parses a name. timeTravel is false for ordinary names; err is set for a time
// travel name with an invalid SPEC.
func parseTimeTravelName(name string, zone *time.Location) (p timeTravelName, timeTravel bool, err error) {
	if rest, ok := strings.CutPrefix(name, gmtPrefix); ok {
		t, err := time.ParseInLocation(gmtLayout, rest, time.UTC)
		if err != nil || t.Format(gmtLayout) != rest {
			return p, false, nil // an ordinary name with the same prefix
		}
		p.spec.At = hlc.FromTime(t)
		return p, true, nil
	}
	i := max(strings.LastIndex(name, timePrefix), strings.LastIndex(name, versionPrefix))
	if i < 0 {
		return p, false, nil
	}
	p.base = name[:i]
	p.text = name[i+len(timePrefix):]
	if strings.HasPrefix(name[i:], versionPrefix) {
		p.text = "v=" + p.text
	}
	if span, seconds, ok := strings.Cut(p.text, anchorMark); ok && strings.HasPrefix(span, "-") {
		if s, err := ParseSpec(seconds, zone); err == nil && unixSpec(s.At) == seconds {
			p.spec = s
			p.anchored = true
			return p, true, nil
		}
	}
	p.spec, err = ParseSpec(p.text, zone)
	return p, true, err
}

// anchorMark separates a relative name from the timestamp that it is anchored to.
const anchorMark = "="

// anchorName fixes a relative name at a timestamp, as in @t=-2m=1795342927.250000000. It has no
// colon, which rsync, make and $PATH would treat as a separator.
func anchorName(name string, at hlc.Timestamp) string { return name + anchorMark + unixSpec(at) }

// unixSpec returns the SPEC of a timestamp in Unix seconds.
func unixSpec(at hlc.Timestamp) string { return fmt.Sprintf("%d.%09d", at/1e9, at%1e9) }

// VersionName returns the name of a version in @history.
func VersionName(at hlc.Timestamp) string { return at.Time().Format(versionLayout) }

// parseVersionName is the inverse of VersionName.
func parseVersionName(name string) (hlc.Timestamp, error) {
	t, err := time.ParseInLocation(versionLayout, name, time.UTC)
	if err != nil {
		return 0, errs.Wrap(errs.NotFound, err, "%q is not a version name", name)
	}
	at := hlc.FromTime(t)
	if VersionName(at) != name {
		return 0, errs.New(errs.NotFound, "%q is not a version name", name)
	}
	return at, nil
}

// CheckNewName rejects names that are reserved for time travel.
func CheckNewName(name string) error {
	if IsReserved(name) {
		return errs.New(errs.Invalid, "the name %q is reserved for time travel", name)
	}
	return nil
}

package timefmt

import (
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"dfs/internal/leaf/errs"
)

// abbreviations maps each alphabetic abbreviation that the IANA time zone database (2025b) has used
// since 2020 to its UTC offsets. Z is from RFC 3339 and UT from RFC 5322.
var abbreviations = map[string][]string{
	"Z": {"+00"}, "UT": {"+00"}, "UTC": {"+00"}, "GMT": {"+00"},

	// Africa
	"WAT": {"+01"}, "CAT": {"+02"}, "SAST": {"+02"}, "EAT": {"+03"},

	// America
	"NST": {"-0330"}, "NDT": {"-0230"}, "AST": {"-04"}, "ADT": {"-03"}, "EST": {"-05"}, "EDT": {"-04"},
	"MST": {"-07"}, "MDT": {"-06"}, "PDT": {"-07"}, "AKST": {"-09"}, "AKDT": {"-08"},

	// Asia
	"IDT": {"+03"}, "PKT": {"+05"}, "WIB": {"+07"}, "WITA": {"+08"}, "WIT": {"+09"},
	"HKT": {"+08"}, "JST": {"+09"}, "KST": {"+09"},

	// Australia and the Pacific
	"AWST": {"+08"}, "ACST": {"+0930"}, "ACDT": {"+1030"}, "AEST": {"+10"}, "AEDT": {"+11"},
	"CHST": {"+10"}, "NZST": {"+12"}, "NZDT": {"+13"}, "SST": {"-11"}, "HST": {"-10"}, "HDT": {"-09"},

	// Europe
	"WET": {"+00"}, "WEST": {"+01"}, "BST": {"+01"}, "CET": {"+01"}, "CEST": {"+02"},
	"MET": {"+01"}, "MEST": {"+02"}, "EET": {"+02"}, "EEST": {"+03"}, "MSK": {"+03"},

	"CST": {"-06", "-05", "+08"},   // Chicago, Havana, Shanghai
	"CDT": {"-05", "-04"},          // Chicago, Havana
	"IST": {"+01", "+02", "+0530"}, // Dublin, Jerusalem, Kolkata
	"PST": {"-08", "+08"},          // Los Angeles, Manila
}

// resolve returns the instant at which clocks in a zone showed wall, a clock reading held as a UTC
// time. The zone is an offset, an abbreviation, or "" for local.
func resolve(wall time.Time, zone string, local *time.Location) (time.Time, error) {
	if strings.ContainsAny(zone, "+-") {
		return atOffset(wall, zone), nil
	}
	found := slices.DeleteFunc(occurrences(wall, local), func(t time.Time) bool {
		name, _ := t.Zone()
		return zone != "" && !strings.EqualFold(name, zone)
	})
	if len(found) == 0 {
		for _, offset := range abbreviations[strings.ToUpper(zone)] {
			found = append(found, atOffset(wall, offset))
		}
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) > 1:
		var choices []string
		for _, t := range found {
			choices = append(choices, t.Format(time.RFC3339Nano))
		}
		return time.Time{}, fmt.Errorf("%w: write %s", ErrAmbiguous, strings.Join(choices, " or "))
	case zone != "":
		return time.Time{}, errs.New(errs.Invalid, "has the unknown zone %s: write an offset such as +01:00", zone)
	}
	return time.Time{}, errSkipped
}

var errSkipped = errs.New(errs.Invalid, "was skipped when the local clocks went forward")

// atOffset interprets wall at an offset of the form ±hh, ±hhmm, ±hh:mm or ±hh:mm:ss.
func atOffset(wall time.Time, offset string) time.Time {
	hms := strings.ReplaceAll(offset[1:], ":", "") + "0000"
	seconds := number(hms[:2])*3600 + number(hms[2:4])*60 + number(hms[4:6])
	if offset[0] == '-' {
		seconds = -seconds
	}
	return wall.Add(-time.Duration(seconds) * time.Second).In(time.FixedZone("", seconds))
}

// occurrences returns the instants at which clocks in loc showed wall, earliest first: none if a
// transition skipped that reading, and two if one repeated it.
func occurrences(wall time.Time, loc *time.Location) (found []time.Time) {
	for _, period := range periodsNear(wall, loc) {
		t := wall.Add(-offsetOf(period)).In(loc)
		if offsetOf(t) == offsetOf(period) && !slices.ContainsFunc(found, t.Equal) {
			found = append(found, t)
		}
	}
	slices.SortFunc(found, time.Time.Compare)
	return found
}

// startOfDay returns the first instant of a date in loc. Some zones, such as America/Havana, skip
// or repeat midnight.
func startOfDay(date time.Time, loc *time.Location) (time.Time, error) {
	if found := occurrences(date, loc); len(found) > 0 {
		return found[0], nil
	}
	for _, t := range periodsNear(date, loc) {
		if t.Day() == date.Day() {
			return t, nil
		}
	}
	return time.Time{}, errSkipped
}

// periodsNear splits the time in which a clock can show wall into periods of constant offset in
// loc, and returns their starts in order.
func periodsNear(wall time.Time, loc *time.Location) (starts []time.Time) {
	const maxOffset = 26 * time.Hour // RFC 8536, section 3.2
	for t := wall.Add(-maxOffset).In(loc); t.Before(wall.Add(maxOffset)); {
		starts = append(starts, t)
		_, end := t.ZoneBounds()
		if !end.After(t) { // no later transition is known
			end = t.Add(maxOffset)
		}
		t = end
	}
	return starts
}

func offsetOf(t time.Time) time.Duration {
	_, seconds := t.Zone()
	return time.Duration(seconds) * time.Second
}

// Local returns the zone of this process as the C library sees it. It differs from [time.Local] if
// TZ holds a rule such as "CET-1CEST,M3.5.0,M10.5.0/3" (tzset(3)), which Go replaces with UTC.
func Local() *time.Location {
	if rule := os.Getenv("TZ"); rule != "" && time.Local.String() == "UTC" {
		return fromRule(rule)
	}
	return time.Local
}

// fromRule returns the zone of a POSIX TZ rule, or UTC if the rule is malformed. Package time
// evaluates such rules only in the footer of a TZif file (RFC 8536), so fromRule builds one.
func fromRule(rule string) *time.Location {
	block := append([]byte("TZif2"), make([]byte, 15+4*4)...) // no transitions or leap seconds
	block = binary.BigEndian.AppendUint32(block, 1)           // one local time type
	block = binary.BigEndian.AppendUint32(block, 4)           // bytes of abbreviations
	block = append(block, "\x00\x00\x00\x00\x00\x00UTC\x00"...)
	loc, err := time.LoadLocationFromTZData(rule, slices.Concat(block, block, []byte("\n"+rule+"\n")))
	if err != nil {
		return time.UTC
	}
	return loc
}

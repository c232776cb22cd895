package format

import (
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"dfs/internal/leaf/hlc"
)

// DescriptorName is the name of the object that holds the Descriptor.
const DescriptorName = "descriptor"

// Copies returns the names under which the descriptor, a round or a part is stored.
func Copies(name string) []string { return []string{name, name + copySuffix} }

// copySuffix begins with a character that sorts after the slash. SeaweedFS 4.18 otherwise skips names between the
// pages of a listing.
const copySuffix = "_copy"

// AnnouncementPrefix begins the names of the announcements. An announcement names a chain, for a reader whose
// listing is stale.
const AnnouncementPrefix = "chains/"

// AnnouncementName returns the name of an announcement. They are numbered from 0.
func AnnouncementName(number int) string { return fmt.Sprintf("%s%010d", AnnouncementPrefix, number) }

// ParseAnnouncementName is the inverse of AnnouncementName.
func ParseAnnouncementName(name string) (number int, ok bool) {
	number, err := strconv.Atoi(strings.TrimPrefix(name, AnnouncementPrefix))
	return number, err == nil && number >= 0 && AnnouncementName(number) == name
}

// A Chain identifies a full backup and the rounds that follow it, by the time at which it began.
type Chain hlc.Timestamp

const chainLayout = "20060102T150405.000000000Z"

// String returns the first element of the names of the chain's objects.
func (c Chain) String() string { return hlc.Timestamp(c).Time().UTC().Format(chainLayout) }

// ParseChain is the inverse of Chain.String.
func ParseChain(text string) (c Chain, ok bool) {
	t, err := time.Parse(chainLayout, text)
	c = Chain(hlc.FromTime(t))
	return c, err == nil && c.String() == text
}

// Prefix returns what the names of the chain's objects begin with.
func (c Chain) Prefix() string { return c.String() + "/" }

// RoundPrefix returns what the names of the chain's rounds begin with.
func (c Chain) RoundPrefix() string { return c.Prefix() + "rounds/" }

// RoundName returns the name of a round. Rounds, parts and packs are numbered from 0.
func (c Chain) RoundName(number int) string { return fmt.Sprintf("%s%010d", c.RoundPrefix(), number) }

// ParseRoundName is the inverse of RoundName, for either copy.
func (c Chain) ParseRoundName(name string) (number int, ok bool) {
	name = strings.TrimSuffix(name, copySuffix)
	number, err := strconv.Atoi(strings.TrimPrefix(name, c.RoundPrefix()))
	return number, err == nil && number >= 0 && c.RoundName(number) == name
}

// NotePrefix returns what the names of the chain's idle notes begin with.
func (c Chain) NotePrefix() string { return c.Prefix() + "idle/" }

// NoteName returns the name of the idle note which says that a chain with some number of rounds reaches a cut. The
// name of a later note sorts later.
func (c Chain) NoteName(rounds int, cut hlc.Timestamp) string {
	return fmt.Sprintf("%s%010d-%019d", c.NotePrefix(), rounds, int64(cut))
}

// ParseNoteName is the inverse of NoteName.
func (c Chain) ParseNoteName(name string) (rounds int, cut hlc.Timestamp, ok bool) {
	_, err := fmt.Sscanf(strings.TrimPrefix(name, c.NotePrefix()), "%d-%d", &rounds, (*int64)(&cut))
	return rounds, cut, err == nil && rounds > 0 && cut > 0 && c.NoteName(rounds, cut) == name
}

// PartPrefix returns what the names of the chain's parts begin with.
func (c Chain) PartPrefix() string { return c.Prefix() + "rows/" }

// PackPrefix returns what the names of the chain's packs begin with.
func (c Chain) PackPrefix() string { return c.Prefix() + "data/" }

// PartName returns the name of a part of a run.
func (c Chain) PartName(run RunID, number int) string {
	return fmt.Sprintf("%s%s-%06d", c.PartPrefix(), run, number)
}

// PackName returns the name of a pack of a run.
func (c Chain) PackName(run RunID, number int) string {
	return fmt.Sprintf("%s%s-%06d", c.PackPrefix(), run, number)
}

// Objects yields the parts and the packs of a run, each as the names of its copies.
func (c Chain) Objects(run Run) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		for n := range run.Parts {
			if !yield(Copies(c.PartName(run.ID, n))) {
				return
			}
		}
		for n := range run.Packs {
			if !yield([]string{c.PackName(run.ID, n)}) {
				return
			}
		}
	}
}

// RoundObjects yields the names of all copies of a round with a number, and of the objects of its runs.
func (c Chain) RoundObjects(number int, r Round) iter.Seq[string] {
	return func(yield func(string) bool) {
		stops := func(name string) bool { return !yield(name) }
		if slices.ContainsFunc(Copies(c.RoundName(number)), stops) {
			return
		}
		for _, run := range r.Runs {
			for copies := range c.Objects(run) {
				if slices.ContainsFunc(copies, stops) {
					return
				}
			}
		}
	}
}

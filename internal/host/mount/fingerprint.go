package mount

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// A Fingerprint says what a binary can take over in a live upgrade. The running binary starts the installed
// binary, which prints its Fingerprint as JSON. The two may be of any releases, so fields are only ever added.
type Fingerprint struct {
	Build dataformat.Build `json:"build"`
	// Handovers are the encodings of Handover.State that the binary reads and writes, ascending.
	Handovers []int `json:"handovers"`
	// Settings are those that must not change, because a failed start would break a mount that is in use.
	Settings map[string]string `json:"settings,omitempty"`

	// Format is the format of the data directory, or 0 if there is none yet. Only the running binary needs it.
	Format dataformat.Format `json:"-"`
}

// Encode returns the line that the installed binary prints.
func (f Fingerprint) Encode() []byte {
	text, _ := json.Marshal(f) // cannot fail for this type
	return append(text, '\n')
}

// DecodeFingerprint undoes Encode. The result is zero for any other text, such as the fingerprint of a binary
// from before the first release.
func DecodeFingerprint(text []byte) (f Fingerprint) {
	if json.Unmarshal(text, &f) != nil || f.Build.Validate() != nil {
		return Fingerprint{}
	}
	return f
}

// CheckStart fails with errs.NotSupported if the binary with the fingerprint next could not open the data
// directory of f, not even after a restart.
func (f Fingerprint) CheckStart(next Fingerprint) error {
	if f.Format == 0 {
		return nil
	}
	return next.Build.CheckOpens("the data directory", f.Format)
}

// CheckTakeover returns the newest encoding of Handover.State that both binaries have. It fails with
// errs.NotSupported unless the binary with the fingerprint next can take over from f. restart tells the operator
// how to restart the process, which the hint advises only if the process would come back.
func (f Fingerprint) CheckTakeover(next Fingerprint, restart string) (handover int, _ error) {
	if err := f.CheckStart(next); err != nil {
		return 0, hint.Add(errs.Wrap(errs.NotSupported, err, "the installed binary could not start"),
			"do not restart the process, because it would not come back; %s", hint.Of(err))
	}
	var differs []string
	for _, name := range slices.Sorted(maps.Keys(f.Settings)) {
		if value, ok := next.Settings[name]; ok && value != f.Settings[name] { // releases differ in their settings
			differs = append(differs, name)
		}
	}
	for _, version := range f.Handovers {
		if slices.Contains(next.Handovers, version) {
			handover = version
		}
	}
	if handover == 0 {
		differs = append(differs, "the encoding of the mount's state")
	}
	if len(differs) == 0 {
		return handover, nil
	}
	err := errs.New(errs.NotSupported, "the new binary or its configuration cannot take over: it differs in %s",
		strings.Join(differs, ", "))
	if slices.ContainsFunc(differs, func(name string) bool { return slices.Contains(storedSettings, name) }) {
		return 0, hint.Add(err, "nothing has changed, but the process would not come back from a restart: "+
			"undo that change, or install the running version again")
	}
	if slices.Contains(differs, "listen") {
		restart += "; if the other nodes must dial a new address, see dfs node move --help first"
	}
	return 0, hint.Add(err, "nothing has changed. To apply the change, which invalidates open files, wait until "+
		"dfs status says ok, and then %s", restart)
}

// storedSettings are the settings that must match the data directory.
var storedSettings = []string{"cluster", "id", "data"}

package mutants

import (
	"encoding/json"
	"flag"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
)

var updateFlag = flag.Bool("update", false, "record the seeds that catch the mutants in "+seedsFile)

// seedsFile maps the name of a mutant to the simulator seed that last caught it.
const seedsFile = "testdata/seeds.json"

func readSeeds(t *testing.T) (seeds map[string]string) {
	t.Helper()
	text, err := os.ReadFile(seedsFile)
	if err == nil {
		err = json.Unmarshal(text, &seeds)
	}
	if err != nil {
		t.Fatal(err)
	}
	return seeds
}

// updateSeeds records the seeds of a report. It keeps those of the mutants that did not run, and
// omits seed 1, with which the search begins anyway.
func updateSeeds(t *testing.T, report []line) {
	t.Helper()
	seeds := readSeeds(t)
	for _, l := range report {
		seeds[l.name] = l.seed
	}
	maps.DeleteFunc(seeds, func(name, seed string) bool {
		return seed == "" || seed == "1" ||
			!slices.ContainsFunc(table, func(m mutant) bool { return m.name == name && m.simulated() })
	})
	text, err := json.MarshalIndent(seeds, "", "\t")
	if err == nil {
		err = os.WriteFile(seedsFile, append(text, '\n'), 0o644)
	}
	if err != nil {
		t.Error(err)
	}
}

// simulated reports whether a search through the seeds of a simulator must catch the mutant.
func (m mutant) simulated() bool {
	return !strings.HasPrefix(m.by, "./")
}

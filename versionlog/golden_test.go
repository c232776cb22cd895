package versionlog

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"dfs/internal/leaf/errs"
	"dfs/nvm/nvmtest"
	"dfs/versionlog/record"
)

// TestGolden runs the scripts in testdata, which record the exact sequence of storage operations.
// The commands are:
//
//	open
//	append [BYTES OF DATA]...
//	sync
//	reserve
//	close
//	capacity bytes=N
//	fail VERB [half]     fails the next operation with that verb
//	crash [seed=N]       all unsynced writes survive, or a random subset given a seed
//
// Run with -rewrite to update the expected output, then review the diff.
func TestGolden(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		if strings.Contains(path, "fuzz") {
			return
		}
		s := &script{d: nvmtest.NewCrashableDir()}
		datadriven.RunTest(t, path, func(t *testing.T, td *datadriven.TestData) string {
			s.trace.Reset()
			s.d.SetHook(s.hook)
			s.run(t, td)
			if s.l != nil {
				fmt.Fprintf(&s.trace, "end %d durable %d low %v\n", s.l.End(), s.l.Durable(), s.l.LowOnSpace())
			}
			return s.trace.String()
		})
	})
}

type script struct {
	d     *nvmtest.CrashableDir
	l     *Log
	i     int
	fail  nvmtest.Verb
	half  bool
	trace strings.Builder
}

// hook traces every mutating operation and injects the pending failure.
func (s *script) hook(op nvmtest.Op) (int, error) {
	if op.Verb != nvmtest.Read && op.Verb != nvmtest.List && op.Verb != nvmtest.Open {
		fmt.Fprintln(&s.trace, op)
	}
	if op.Verb != s.fail {
		return 0, nil
	}
	s.fail = ""
	keep := 0
	if s.half {
		keep = op.Len / 2
	}
	return keep, errs.New(errs.IO, "injected")
}

func (s *script) run(t *testing.T, td *datadriven.TestData) {
	var err error
	switch td.Cmd {
	case "open":
		s.l, err = Open(Config{Dir: s.d, SegmentSize: testSize})
	case "append":
		var recs []record.Record
		for _, arg := range td.CmdArgs {
			n := 0
			if _, err := fmt.Sscan(arg.Key, &n); err != nil {
				td.Fatalf(t, "%v", err)
			}
			s.i++
			recs = append(recs, rec(s.i, n))
		}
		var lsns []LSN
		lsns, err = s.l.Append(recs)
		if err == nil {
			fmt.Fprintln(&s.trace, "appended at", lsns)
		}
	case "sync":
		_, err = s.l.Sync()
	case "reserve":
		fmt.Fprintln(&s.trace, "reserved before:", s.l.Reserved())
		err = s.l.Reserve()
	case "close":
		err = s.l.Close()
		s.l = nil
	case "capacity":
		n := int64(0)
		td.ScanArgs(t, "bytes", &n)
		s.d.SetCapacity(n)
	case "fail":
		s.fail, s.half = nvmtest.Verb(td.CmdArgs[0].Key), td.HasArg("half")
	case "crash":
		var rng *rand.Rand
		if len(td.CmdArgs) > 0 {
			seed := uint64(0)
			td.ScanArgs(t, "seed", &seed)
			rng = rand.New(rand.NewPCG(seed, 0))
		}
		s.l, s.d = nil, s.d.Crash(rng)
		entries, listErr := s.d.List()
		for _, e := range entries {
			fmt.Fprintln(&s.trace, e.Name, e.Size)
		}
		err = listErr
	default:
		td.Fatalf(t, "no such command")
	}
	if err != nil {
		fmt.Fprintf(&s.trace, "error: %v\n", errors.Join(err))
	}
}

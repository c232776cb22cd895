package posix

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"golang.org/x/sys/unix"

	"dfs/tests/testenv"
)

// Calls that race on three mounts are linearizable. Each mount has one caller, because Linux does not
// make a read atomic with respect to a write on the same machine.
func TestConcurrentHistories(t *testing.T) {
	for _, kind := range []struct {
		name string
		run  func(*race)
	}{{"contents", raceOnContents}, {"names", raceOnNames}} {
		t.Run(kind.name, func(t *testing.T) {
			w := newWorkspace(t, true)
			for seed := range testenv.Seeds(t, *firstFlag, *seedsFlag) {
				r := &race{t: t, rng: rand.New(rand.NewPCG(seed, 0)), dir: fmt.Sprint("s", seed), start: time.Now()}
				for mount := range mounts {
					r.callers[mount] = w.at(mount, oneOf(r.rng, root, unusualUsers[mount]))
				}
				w.as(root).call(0, request{Op: oneOf(r.rng, "mkdir", "burst"), Path: r.dir, A: 0o777})
				kind.run(r)
			}
		})
	}
}

const roundsPerRace = 30

// A race is the history of one seed.
type race struct {
	t       *testing.T
	rng     *rand.Rand
	dir     string
	callers [mounts]*actor
	start   time.Time
	history []porcupine.Operation

	truncates bool // the calls include ftruncate(2)
}

// round makes the calls that draw returns for each mount, on all mounts at about the same time. It then
// checks the history so far.
func (r *race) round(model porcupine.Model, draw func(mount int) []request) {
	var running sync.WaitGroup
	var done [mounts][]porcupine.Operation
	for mount, caller := range r.callers {
		requests := draw(mount)
		delay := unix.NsecToTimespec(r.rng.Int64N(int64(time.Millisecond)))
		running.Go(func() {
			_ = unix.Nanosleep(&delay, nil) // time.Sleep rounds up to a millisecond
			for _, in := range requests {
				op := porcupine.Operation{ClientId: mount, Input: in, Call: int64(time.Since(r.start))}
				out := caller.do(in)
				for out.Errno == unix.EINTR && in.Op == "get" && r.truncates { // see docs/consistency.md
					out = caller.do(in)
				}
				op.Output = out
				op.Return = int64(time.Since(r.start))
				done[mount] = append(done[mount], op)
			}
		})
	}
	running.Wait()
	r.history = append(r.history, backdateSplices(slices.Concat(done[:]...))...)
	if porcupine.CheckOperations(model, r.history) {
		return
	}
	slices.SortFunc(r.history, func(a, b porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	for _, op := range r.history[max(0, len(r.history)-30):] {
		in := op.Input.(request)
		out := op.Output.(reply)
		r.t.Logf("%d to %d µs, mount %d: %s %s %s %s A=%d data=%.1x: %s %.8x", op.Call/1000, op.Return/1000, op.ClientId+1,
			in.Op, in.Way, in.Path, in.Path2, in.A, in.Data, summary(out), out.Data)
	}
	r.t.Fatal("the last round is not linearizable")
}

// backdateSplices lets a read that sends no request miss the changes that were in progress when it began.
// Two kernels cannot get a new size at the same instant; see sendfile in exclusions.txt.
func backdateSplices(round []porcupine.Operation) []porcupine.Operation {
	for i, read := range round {
		if in := read.Input.(request); in.Op != "get" || in.Way != "splice" && in.Way != "sendfile" {
			continue
		}
		for _, other := range round {
			changes := slices.Contains([]string{"put", "write", "ftruncate"}, other.Input.(request).Op)
			if changes && other.Return >= read.Call {
				round[i].Call = min(round[i].Call, other.Call)
			}
		}
	}
	return round
}

// recordSize is the unit in which raceOnContents writes. A record lies within one page.
const recordSize = 1024

// wholeFile exceeds the size that the file of raceOnContents can reach.
const wholeFile = 512 * recordSize

// contentsModel is a file of records that each repeat one byte. The state has that byte for each record.
var contentsModel = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, output any) (bool, any) {
		records := state.(string)
		in := input.(request)
		out := output.(reply)
		if out.Errno != 0 {
			return false, state
		}
		at := int(in.A / recordSize)
		padded := records + strings.Repeat("\x00", max(0, at+1-len(records)))
		switch in.Op {
		case "put":
			return out.N == recordSize, padded[:at] + string(in.Data[:1]) + padded[at+1:]
		case "write":
			return out.N == recordSize, records + string(in.Data[:1])
		case "ftruncate":
			return true, padded[:at]
		case "fstat":
			return int(out.Stat.Size) == len(records)*recordSize, state
		case "seek":
			return int(out.N) == len(records)*recordSize, state
		}
		if in.B == wholeFile {
			var want []byte
			for _, b := range []byte(records) {
				want = append(want, bytes.Repeat([]byte{b}, recordSize)...)
			}
			return bytes.Equal(out.Data, want), state
		}
		return string(out.Data) == records[min(at, len(records)):min(at+1, len(records))], state
	},
}

func raceOnContents(r *race) {
	var files, logs [mounts]*file
	for mount, caller := range r.callers {
		files[mount] = caller.open(r.dir+"/file", unix.O_CREAT|unix.O_RDWR|oneOf(r.rng, 0, 0, unix.O_DIRECT), 0o666)
		defer files[mount].close()
		logs[mount] = caller.open(r.dir+"/file", unix.O_WRONLY|unix.O_APPEND, 0)
		defer logs[mount].close()
	}
	// Only locks order the accesses to mappings.
	chosen := slices.DeleteFunc(append(someKeys(r.rng, ways), "plain"), func(way string) bool { return way == "mmap" })
	ops := append(someKeys(r.rng, map[string]bool{"write": true, "ftruncate": true, "fstat": true, "seek": true}),
		"put", "get", "get")
	r.truncates = slices.Contains(ops, "ftruncate")
	for round := range roundsPerRace {
		r.round(contentsModel, func(mount int) (requests []request) {
			for range 3 {
				in := request{Op: oneOf(r.rng, ops...), FD: files[mount].fd, A: int64(r.rng.IntN(2+round/4)) * recordSize}
				record := bytes.Repeat([]byte{byte(1 + r.rng.IntN(255))}, recordSize)
				switch in.Op {
				case "get":
					in.Way = oneOf(r.rng, chosen...)
					in.B = 1
				case "put":
					in.Way = oneOf(r.rng, chosen...)
					in.Data = record
				case "write":
					in = request{Op: "write", FD: logs[mount].fd, Data: record}
				case "seek":
					in.A = 0
					in.B = unix.SEEK_END
				}
				requests = append(requests, in)
			}
			return requests
		})
		// Each pair of writes whose order no read has shown would double the work of the checker.
		r.round(contentsModel, func(mount int) []request {
			if mount != round%mounts {
				return nil
			}
			return []request{{Op: "get", Way: "plain", FD: files[mount].fd, B: wholeFile}}
		})
	}
}

// namesModel has the names that end in 0, 1 and 2. The state has the mode of each, or 0 if the name is
// absent. Each file is created with a mode of its own.
var namesModel = porcupine.Model{
	Init: func() any { return [3]uint16{} },
	Step: func(state, input, output any) (bool, any) {
		modes := state.([3]uint16)
		in := input.(request)
		out := output.(reply)
		source := &modes[in.Path[len(in.Path)-1]-'0']
		target := &modes[in.Path2[len(in.Path2)-1]-'0']
		switch {
		case in.Op == "mknod" && *source != 0:
			return out.Errno == unix.EEXIST, state
		case in.Op == "mknod":
			*source = uint16(in.A)
		case in.A == unix.RENAME_NOREPLACE && *target != 0: // if two errors apply, POSIX allows either
			return out.Errno == unix.EEXIST || *source == 0 && out.Errno == unix.ENOENT, state
		case *source == 0, in.A == unix.RENAME_EXCHANGE && *target == 0:
			return out.Errno == unix.ENOENT, state
		case in.Op == "stat":
			return out.Errno == 0 && out.Stat.Mode == *source, state
		case in.Op == "unlink":
			*source = 0
		case in.A == unix.RENAME_EXCHANGE:
			*source, *target = *target, *source
		default:
			*target = *source
			*source = 0
		}
		return out.Errno == 0, modes
	},
}

func raceOnNames(r *race) {
	r.callers[0].call(0, request{Op: "mkdir", Path: r.dir + "/sub", A: 0o777})
	paths := []string{r.dir + "/0", r.dir + "/1", r.dir + "/sub/2"}
	mode := int64(unix.S_IFREG)
	draw := func(ops ...string) request {
		order := r.rng.Perm(len(paths))
		in := request{Op: oneOf(r.rng, ops...), Path: paths[order[0]], Path2: paths[order[1]]}
		switch in.Op {
		case "mknod":
			mode++
			in.A = mode
		case "rename", "ringrename":
			in.A = oneOf[int64](r.rng, 0, 0, 0, unix.RENAME_NOREPLACE, unix.RENAME_EXCHANGE)
		}
		return in
	}
	for range roundsPerRace {
		claim := draw("rename", "ringrename") // all mounts try it, as workers claim a job
		r.round(namesModel, func(int) []request {
			return []request{claim, draw("mknod", "mknod", "mknod", "stat", "stat", "unlink", "rename")}
		})
	}
}

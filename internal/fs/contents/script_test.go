package contents

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// TestScripts runs the golden scripts in testdata, which cover each operation and its errors. An
// input line is a verb, an inode number and the remaining fields in order. Data is TEXT, or TEXT*N
// for N repetitions. After each operation the test checks O2, O3 and O6, and that a failure changed
// nothing (O5).
func TestScripts(t *testing.T) {
	datadriven.Walk(t, "testdata/scripts", func(t *testing.T, path string) {
		h := newHarness(t)
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			h.t = t
			var out strings.Builder
			for _, line := range strings.Split(d.Input, "\n") {
				line = strings.TrimSpace(line)
				if line != "" {
					fmt.Fprintf(&out, "%s: %s\n", line, h.runLine(strings.Fields(line)))
				}
			}
			return out.String()
		})
	})
}

// args are the words of a line after the verb.
type args []string

func (f args) num(i int) int64 {
	v, err := strconv.ParseInt(f[i], 10, 64)
	if err != nil && f[i] == "max" {
		return MaxSize
	} else if err != nil {
		panic(err)
	}
	return v
}

func (f args) ino(i int) ids.Ino { return ids.Ino(f.num(i)) }

func (f args) has(word string) bool {
	for _, w := range f {
		if w == word {
			return true
		}
	}
	return false
}

// time parses "omit", "now" or a number.
func (f args) time(i int) Time {
	switch f[i] {
	case "omit":
		return Time{}
	case "now":
		return Time{Kind: TimeNow}
	}
	return Time{TimeAt, f.num(i)}
}

func expand(w string) string {
	if word, n, ok := strings.Cut(w, "*"); ok {
		count, _ := strconv.Atoi(n)
		return strings.Repeat(word, count)
	}
	return w
}

// runLine executes one script line and returns its output.
func (h *harness) runLine(words []string) string {
	if out, ok := h.query(words[0], words[1:]); ok {
		return out
	}
	op, data := h.op(words[0], words[1:])
	before := Digest(h.r())
	kind, body := h.do(op, []byte(data))
	h.check()
	if kind != errs.OK {
		if Digest(h.r()) != before || body != nil {
			h.t.Errorf("O5: %v failed with %v but changed the state or returned %x", words, kind, body)
		}
		return kind.Error()
	}
	switch op.(type) {
	case Append:
		at, err := DecodeOffset(body)
		return fmt.Sprint(int64(h.now), " at ", at, orErr(err))
	case Clone:
		n, err := DecodeLength(body)
		return fmt.Sprint(int64(h.now), " copied ", n, orErr(err))
	case Prune:
		more, err := DecodeMore(body)
		return fmt.Sprint(int64(h.now), " more ", more, orErr(err))
	}
	return fmt.Sprint(int64(h.now))
}

func orErr(err error) string {
	if err != nil {
		return err.Error()
	}
	return ""
}

// op builds the operation and payload for a script line.
func (h *harness) op(verb string, f args) (Op, string) {
	keep := f.has("keepsize")
	switch verb {
	case "write":
		return Write{Ino: f.ino(0), Off: f.num(1)}, expand(strings.Join(f[2:], " "))
	case "append":
		return Append{Ino: f.ino(0)}, expand(strings.Join(f[1:], " "))
	case "writefor": // QUOTA INO OFFSET TEXT
		return Write{Ino: f.ino(1), Off: f.num(2), Quota: ids.Quota(f.num(0))}, expand(strings.Join(f[3:], " "))
	case "writemany": // INO OFFSET:LENGTH,... TEXT
		op := WriteMany{Ino: f.ino(0)}
		for _, w := range strings.Split(f[1], ",") {
			off, length, _ := strings.Cut(w, ":")
			op.Parts = append(op.Parts, Part{args{off}.num(0), args{length}.num(0)})
		}
		return op, expand(strings.Join(f[2:], " "))
	case "charge": // QUOTA INO...
		var inos []ids.Ino
		for i := range f[1:] {
			inos = append(inos, f.ino(i+1))
		}
		return Charge{ids.Quota(f.num(0)), inos}, ""
	case "truncate":
		return Truncate{Ino: f.ino(0), Size: f.num(1)}, ""
	case "settimes":
		return SetTimes{f.ino(0), f.time(1), f.time(2), f.has("keepctime")}, ""
	case "drop":
		var inos []ids.Ino
		for i := range f {
			inos = append(inos, f.ino(i))
		}
		return Drop{inos}, ""
	case "punch":
		return PunchHole{f.ino(0), f.num(1), f.num(2)}, ""
	case "zero":
		return ZeroRange{f.ino(0), f.num(1), f.num(2), keep}, ""
	case "allocate":
		return Allocate{f.ino(0), f.num(1), f.num(2), keep}, ""
	case "clone":
		return Clone{Src: f.ino(0), SrcOff: f.num(1), Dst: f.ino(2), DstOff: f.num(3), Len: f.num(4)}, ""
	case "prune":
		return Prune{}, ""
	case "touch":
		return Touch{[]Access{{f.ino(0), f.num(1), f.num(2)}}}, ""
	}
	h.t.Fatalf("no such verb: %s", verb)
	return nil, ""
}

// query executes a verb that is not an operation, and reports whether it knew the verb.
func (h *harness) query(verb string, f args) (string, bool) {
	r := h.r()
	switch verb {
	case "stat":
		a, ok := Stat(r, f.ino(0))
		if !ok {
			return "no record", true
		}
		return describe(a), true
	case "map": // INO [OFFSET LENGTH]: list the pieces and their data
		off, length := int64(0), int64(MaxSize)
		if len(f) > 1 {
			off, length = f.num(1), f.num(2)
		}
		var out []string
		n := Map(r, f.ino(0), off, length, func(p Piece) bool {
			if p.Hole {
				out = append(out, fmt.Sprintf("%d:hole(%d)", p.FileOff, p.Len))
			} else {
				out = append(out, fmt.Sprintf("%d:%s", p.FileOff, shorten(string(h.log[p.LSN][p.Off:p.Off+p.Len]))))
			}
			return true
		})
		return fmt.Sprintf("%s (%d)", strings.Join(out, " "), n), true
	case "data":
		at, ok := SeekData(r, f.ino(0), f.num(1))
		return fmt.Sprint(at, " ", ok), true
	case "hole":
		at, ok := SeekHole(r, f.ino(0), f.num(1))
		return fmt.Sprint(at, " ", ok), true
	case "charged":
		return fmt.Sprint(Charged(r, ids.Quota(f.num(0)))), true
	case "usage":
		return fmt.Sprint(Usage(r), " garbage ", HasGarbage(r)), true
	case "many": // many INO N: N writes of one byte at every second offset
		for i := range f.num(1) {
			h.must(Write{Ino: f.ino(0), Off: 2 * i}, []byte{'m'})
		}
		h.check()
		return fmt.Sprint(int64(h.now)), true
	}
	return "", false
}

// shorten prints a long run of one byte as BYTE*N.
func shorten(s string) string {
	if len(s) > 16 && strings.Count(s, s[:1]) == len(s) {
		return fmt.Sprintf("%c*%d", s[0], len(s))
	}
	return s
}

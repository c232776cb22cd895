package streams

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// ST1 ST2 ST3 ST4 ST5 ST6: TestScripts runs the golden scripts in testdata, which cover each
// operation and its errors. An input line is a verb and its fields, followed by flags. A position is
// VERSION@TIME, a member is a number, and a ready one is printed with a star.
func TestScripts(t *testing.T) {
	datadriven.Walk(t, "testdata/scripts", func(t *testing.T, path string) {
		h := newHarness(t)
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			h.t = t
			var out strings.Builder
			for line := range strings.SplitSeq(d.Input, "\n") {
				words := strings.Fields(line)
				fmt.Fprintf(&out, "%s: %s\n", line, h.runLine(words[0], words[1:]))
				h.check(testID)
			}
			return out.String()
		})
	})
}

// args are the words of a line after the verb.
type args []string

func (f args) num(i int) uint64 {
	n, err := strconv.ParseUint(f[i], 10, 64)
	if err != nil {
		panic(err)
	}
	return n
}

func (f args) member(i int) MemberID { return member(int(f.num(i))) }

func (f args) has(word string) bool { return slices.Contains(f, word) }

func (f args) position(i int) Position {
	parts := args(strings.Split(f[i], "@"))
	return Position{Version: parts.num(0), Time: hlc.Timestamp(parts.num(1))}
}

func formatPosition(p Position) string { return fmt.Sprintf("%d@%d", p.Version, int64(p.Time)) }

func formatView(members Members, epoch uint64) string {
	var words []string
	for _, m := range members {
		words = append(words, fmt.Sprint(m.ID.Session, map[bool]string{true: "*"}[m.Ready], string(m.Info)))
	}
	return fmt.Sprintf("members=%v epoch=%d", words, epoch)
}

// parseOp builds the operation and the data of a line.
func parseOp(verb string, f args) (o Op, data []byte) {
	o = Op{Code: Code(slices.Index(codeNames[:], verb)), Stream: testID, Volatile: f.has("volatile")}
	if i := slices.Index(f, "if"); i >= 0 {
		o.Old = []byte(f[i+1])
	}
	switch o.Code {
	case Create: // SPEC
		o.Spec, o.Replace = []byte(f[0]), f.has("replace")
	case Append: // SENDER COUNTER MESSAGE,...
		o.Sender, o.Counter = f.num(0), f.num(1)
		for message := range strings.SplitSeq(f[2], ",") {
			o.Count, data = o.Count+1, AppendMessage(data, []byte(message))
		}
	case Confirm: // SENDER COUNTER
		o.Sender, o.Counter = f.num(0), f.num(1)
	case Join, Leave: // MEMBER
		o.Member, o.Ready = f.member(0), f.has("ready")
	case Update: // MEMBER EPOCH INFO
		o.Member, o.Epoch, o.Info, o.Ready = f.member(0), f.num(1), []byte(f[2]), f.has("ready")
	case Section: // MEMBER POSITION INDEX DATA
		o.Member, o.At, o.Index = f.member(0), f.position(1), uint32(f.num(2))
		o.Last, data = f.has("last"), []byte(f[3])
	case Trim: // TIME KEEP
		o.At.Time, o.Keep = hlc.Timestamp(f.num(0)), f.num(1)
	}
	return o, data
}

func (h *harness) runLine(verb string, f args) string {
	if !slices.Contains(codeNames[:], verb) {
		return h.query(verb, f)
	}
	o, data := parseOp(verb, f)
	r, kind := h.apply(o.Encode(), data)
	if kind != errs.OK {
		return kind.Error()
	}
	text := "ok"
	if e, ok := Delivered(&o, &r, data); ok {
		text = formatEntry(e)
	} else if o.Code == Append {
		text = "already at " + formatPosition(r.Position)
	}
	if r.More {
		text += ", more"
	}
	return text
}

func formatEntry(e Entry) string {
	text := formatPosition(e.Prev) + ".." + formatPosition(e.Position)
	if e.IsView() {
		text += " " + formatView(e.Members, e.Epoch)
	}
	for version, message := range e.Messages() {
		text += fmt.Sprintf(" %d=%s", version, message)
	}
	return text
}

// query executes a verb that is not an operation.
func (h *harness) query(verb string, f args) (text string) {
	switch verb {
	case "state":
		s, err := GetState(h.r(), testID)
		if err != nil {
			return err.Error()
		}
		text = fmt.Sprintf("spec=%s start=%s head=%s %s",
			s.Spec, formatPosition(s.Start), formatPosition(s.Head), formatView(s.Members, s.Epoch))
		for _, snapshot := range s.Snapshots {
			text += fmt.Sprintf(" %s=%s", formatPosition(snapshot.Position), h.snapshot(testID, snapshot))
		}
	case "entries":
		var all []string
		for _, e := range h.entries(testID, 0) {
			all = append(all, formatEntry(e))
		}
		return "[" + strings.Join(all, "; ") + "]"
	case "contains": // POSITION
		return fmt.Sprint(Contains(h.r(), testID, f.position(0)))
	case "rows":
		return h.rows()
	case "senders": // FIRST COUNT: one batch of each
		for sender := range f.num(1) {
			h.must(Op{Code: Append, Sender: f.num(0) + sender, Counter: 1, Count: 1}, "\x00")
		}
		head, _ := GetHead(h.r(), testID)
		return formatPosition(head)
	case "sections": // MEMBER POSITION COUNT: an unfinished upload
		for i := range uint32(f.num(2)) {
			h.must(Op{Code: Section, Member: f.member(0), At: f.position(1), Index: i}, "x")
		}
		return "ok"
	case "expire":
		h.now += hlc.Timestamp(SenderLifetime)
		return "a day passes"
	default:
		h.t.Fatalf("no such verb: %s", verb)
	}
	return text
}

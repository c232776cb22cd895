package multicast

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"dfs/internal/leaf/ids"
)

const (
	bandwidth = 12.5e9 // bytes per second in each direction
	latency   = 2e-6   // seconds per hop
	messages  = 100
	size      = 1 << 20 // bytes per message
)

// transfer is one write of a share, by the sender or by a relay.
type transfer struct {
	to      int
	bytes   float64
	after   *float64 // time at which the writer has the bytes; negative until known
	arrival *float64 // receives the arrival time; may be nil
}

// relayTime models the seconds until all n members have all messages, using g's routes. Links are
// full duplex and the switch is non-blocking. Each member writes sequentially, starting with its
// neighbour.
func relayTime(g *Group, n int) float64 {
	begin, todo := 0.0, make([][]transfer, n)
	for range messages {
		for _, s := range g.Route(nil, 0, size) {
			arrival := -1.0
			share := float64(s.End - s.Off)
			todo[0] = append(todo[0], transfer{int(s.Member), share, &begin, &arrival})
			for i := 1; i < n-1; i++ {
				to := 1 + (int(s.Member)-1+i)%(n-1)
				todo[s.Member] = append(todo[s.Member], transfer{to, share, &arrival, nil})
			}
		}
	}
	out, in, end := make([]float64, n), make([]float64, n), 0.0
	for {
		first, at := -1, 0.0
		for m := range todo {
			if len(todo[m]) > 0 && *todo[m][0].after >= 0 {
				if t := max(out[m], *todo[m][0].after, in[todo[m][0].to]); first < 0 || t < at {
					first, at = m, t
				}
			}
		}
		if first < 0 {
			return end
		}
		s := todo[first][0]
		todo[first] = todo[first][1:]
		done := at + s.bytes/bandwidth
		out[first], in[s.to], end = done, done, max(end, done+latency)
		if s.arrival != nil {
			*s.arrival = done + latency
		}
	}
}

// The table and plot in docs/large-messages.md match the model, and no group takes more than 1.5
// times as long as a group of two.
func TestTable(t *testing.T) {
	var table, plot strings.Builder
	table.WriteString("| members | one by one, ms | relayed, ms | of two |\n|---|---|---|---|\n")
	base := 0.0
	for _, n := range []int{2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64, 96, 128} {
		g := &Group{}
		for r := range n {
			g.members = append(g.members, member{rank: ids.Rank(r)})
		}
		took := relayTime(g, n)
		if n == 2 {
			base = took
		}
		fmt.Fprintf(&table, "| %d | %.1f | %.2f | %.2f |\n",
			n, float64(n-1)*messages*size/bandwidth*1e3, took*1e3, took/base)
		fmt.Fprintf(&plot, "    %3d  %s %.1f\n", n, strings.Repeat("#", int(took*1e3*2.5+0.5)), took*1e3)
		if took > 1.5*base {
			t.Errorf("%d members take %.2f times as long as two", n, took/base)
		}
	}
	doc, err := os.ReadFile("../docs/large-messages.md")
	for _, text := range []string{table.String(), plot.String()} {
		if !strings.Contains(string(doc), text) {
			t.Errorf("docs/large-messages.md (read error: %v) does not contain:\n%s", err, text)
		}
	}
}

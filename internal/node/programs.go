package node

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"
	"unicode"

	"dfs/internal/api/control"
	"dfs/internal/streams/hub"
)

// The limits of the services and objects in a status, which keep it fast and within
// control.MaxResponse.
const (
	listTimeout  = 300 * time.Millisecond
	maxListed    = 2000 // programs and their copies, together
	maxTextBytes = 256
)

// addPrograms lists the services and objects of the groups that answer in time.
func addPrograms(ctx context.Context, h *hub.Hub, st *control.Status) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	roots, err := h.Roots(ctx)
	st.ProgramsIncomplete = err != nil
	listed := 0
	for i := range roots {
		listed += 1 + len(roots[i].State.Members)
		if listed > maxListed {
			st.ProgramsIncomplete = true
			return
		}
		st.Programs = append(st.Programs, describeProgram(&roots[i]))
	}
}

// describeProgram reads the fields that all programs put into their root stream. It leaves out what
// it cannot parse.
func describeProgram(root *hub.Root) control.Program {
	var spec struct{ Kind, Summary string }
	_ = json.Unmarshal(root.State.Spec, &spec)
	p := control.Program{
		Name: root.Name, Kind: printable(spec.Kind), Summary: printable(spec.Summary), Copies: []control.Copy{},
	}
	for _, m := range root.State.Members {
		var info control.Copy
		_ = json.Unmarshal(m.Info, &info)
		info.Node = m.ID.Node
		info.Ready = m.Ready
		info.Status = printable(info.Status)
		p.Copies = append(p.Copies, info)
	}
	slices.SortStableFunc(p.Copies, func(a, b control.Copy) int { return cmp.Compare(a.Node, b.Node) })
	return p
}

// printable makes a program's text fit into one line of a terminal.
func printable(text string) string {
	if len(text) > maxTextBytes {
		text = strings.ToValidUTF8(text[:maxTextBytes], "") + "..."
	}
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, text)
}

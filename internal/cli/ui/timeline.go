package ui

import (
	"context"
	"net/url"
	"strconv"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/hlc"
)

const bars = 160 // of the plot of activity

// resolveTime returns the retained moment that the text at names, for a user in the IANA time zone
// zone. With round, a time that is not retained yields the moment that @t= shows for it, instead of an
// error.
func (s *Server) resolveTime(ctx context.Context, q url.Values) (any, error) {
	t, err := s.target(q.Get("path"))
	if err != nil {
		return nil, err
	}
	req := mountcall.TimeRequest{Text: q.Get("at"), Path: t.Path, Zone: q.Get("zone"), Round: q.Has("round")}
	reply, err := mountcall.Time.Do(ctx, s.top, req)
	return map[string]string{"at": mountcall.FormatTime(reply.At)}, err
}

// A lag is a mountcall.LagReply.
type lag struct {
	Moment     string `json:"moment,omitempty"` // "" if no call took effect later
	OnlyWrites bool   `json:"only_writes,omitempty"`
	Doubt      string `json:"doubt,omitempty"`
}

func lagOf(found mountcall.LagReply) lag {
	l := lag{Doubt: found.Doubt}
	if found.Lag != nil {
		l.Moment = mountcall.FormatTime(found.Lag.Moment)
		l.OnlyWrites = found.Lag.OnlyWrites
	}
	return l
}

// lag tells whether calls at or below path had returned by the time at, but took effect later.
func (s *Server) lag(ctx context.Context, q url.Values) (any, error) {
	t, at, err := s.targetAt(ctx, q)
	if err != nil {
		return nil, err
	}
	found, err := history.FindLag(ctx, t, at)
	return lagOf(found), err
}

// A plot counts changes in equal intervals of (From, To].
type plot struct {
	From   string `json:"from"`
	To     string `json:"to"`
	Oldest bool   `json:"oldest"` // history begins at From
	Newest bool   `json:"newest"` // To is the present
	Counts []int  `json:"counts"`
	Gaps   bool   `json:"gaps"` // as in listing
}

// activity plots the changes at or below path in the span milliseconds before the Unix millisecond end. The
// defaults are all history and the present. A period that reaches beyond either is moved inside.
func (s *Server) activity(ctx context.Context, q url.Values) (any, error) {
	t, err := s.target(q.Get("path"))
	if err != nil {
		return nil, err
	}
	clock, err := mountcall.Time.Do(ctx, t.Mount, mountcall.TimeRequest{Path: t.Path})
	if err != nil {
		return nil, err
	}
	atMost := func(name string, limit hlc.Timestamp) hlc.Timestamp {
		if n, _ := strconv.ParseUint(q.Get(name), 10, 43); n > 0 { // more bits would overflow
			return min(limit, hlc.Timestamp(time.Duration(n)*time.Millisecond))
		}
		return limit
	}
	span := atMost("span", clock.At-clock.Earliest)
	from := max(clock.Earliest, atMost("end", clock.At)-span)
	to := from + span
	found, err := history.Moments(ctx, t, from, to)
	if err != nil {
		return nil, err
	}
	p := plot{
		From: mountcall.FormatTime(from), To: mountcall.FormatTime(to), Oldest: from == clock.Earliest,
		Newest: to == clock.At, Counts: make([]int, bars), Gaps: len(found.Gaps) > 0,
	}
	for _, at := range found.Moments {
		p.Counts[min(bars-1, int(bars*float64(at-from)/float64(span)))]++
	}
	return p, nil
}

type snapshot struct {
	Name string `json:"name"`
	At   string `json:"at"`
}

// snapshots lists the snapshots that retain path, oldest first.
func (s *Server) snapshots(ctx context.Context, q url.Values) (any, error) {
	t, err := s.target(q.Get("path"))
	if err != nil {
		return nil, err
	}
	all, err := history.Snapshots(ctx, t, history.SnapshotOptions{Above: true})
	list := []snapshot{}
	for _, found := range all {
		list = append(list, snapshot{escape(found.Name), mountcall.FormatTime(hlc.FromTime(found.Time))})
	}
	return list, err
}

package main

import (
	"context"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/describe"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/hlc"
)

// lagJSON is a mountcall.Lag in the output of the commands that print their times as text.
type lagJSON struct {
	Time       string `json:"time"`
	Moment     string `json:"moment"`
	OnlyWrites bool   `json:"only_writes"`
}

func newLagJSON(l *mountcall.Lag) *lagJSON {
	if l == nil {
		return nil
	}
	return &lagJSON{Time: l.Time.String(), Moment: l.Moment.String(), OnlyWrites: l.OnlyWrites}
}

func (e *env) warnOfLag(found mountcall.LagReply) {
	for _, warning := range describe.LagWarnings(found) {
		e.say("warning: %s", warning)
	}
}

// A givenTime is the text of a flag, and the moment that the text names.
type givenTime struct {
	text string
	at   hlc.Timestamp
}

// findLags warns of each time at which a target lacks calls that had returned. It skips the present.
func (e *env) findLags(ctx context.Context, t mountcall.Target, times ...givenTime) (found []*lagJSON, _ error) {
	for _, given := range times {
		if given.text == "" || given.text == "now" {
			continue
		}
		reply, err := history.FindLag(ctx, t, given.at)
		if err != nil {
			return nil, err
		}
		e.warnOfLag(reply)
		if reply.Lag != nil {
			found = append(found, newLagJSON(reply.Lag))
		}
	}
	return found, nil
}

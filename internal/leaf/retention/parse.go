package retention

import (
	"strings"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// ParseSpan is hlc.ParseSpan for a time that decides what is discarded. Other tools read "6m" as
// months, so minutes alone must be written "6min".
func ParseSpan(text string) (time.Duration, error) {
	if number, ok := strings.CutSuffix(text, "m"); ok && number != "" && strings.Trim(number, "0123456789") == "" {
		return 0, errs.New(errs.Invalid, "could be minutes or months: write %smin, or a number of days", number)
	}
	return hlc.ParseSpan(strings.Replace(text, "min", "m", 1))
}

// ParseKeep parses how long a directory keeps versions: a span, "none" for 0, or "cluster" for Forever. It fails
// with errs.Invalid.
func ParseKeep(text string) (time.Duration, error) {
	switch text {
	case "none", "0":
		return 0, nil
	case "cluster":
		return Forever, nil
	}
	d, err := ParseSpan(text)
	if err != nil {
		return 0, errs.New(errs.Invalid,
			"%q %v; for example: 1h, 7d, none, or cluster for as long as the cluster's policy", text, err)
	}
	return d, nil
}

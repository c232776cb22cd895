package timefmt

import (
	"regexp"
	"strconv"
)

var position = regexp.MustCompile(`^((?:v=)?\d+\.\d+):(\d{1,9})$`)

// CutPosition splits what dfs watch prints for a change that is not the last of its moment, such as
// "3.1042:17", into the version or Unix time and the number of the change, which counts from 1. For
// any other text it returns text and 0.
func CutPosition(text string) (moment string, change int) {
	parts := position.FindStringSubmatch(text)
	if parts == nil {
		return text, 0
	}
	change, _ = strconv.Atoi(parts[2])
	if change == 0 {
		return text, 0
	}
	return parts[1], change
}

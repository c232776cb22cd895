// Package timefmt parses times as date(1), stat(1), ls(1), find(1) and git(1) print them in the C
// and English locales. docs/time-formats.md shows the common formats.
//
// The package exists because [time.Parse] guesses: it reads an unknown zone abbreviation as UTC,
// shifts a wall-clock time that a daylight saving transition skipped, and picks either instant for
// one that was repeated. A wrong guess here would show the wrong version of a file.
//
// # Guarantees
//
//   - a time that one of the tools prints with a UTC offset, or with an abbreviation of the local
//     zone, parses to the instant printed, in every zone and at every hour of the year.
//   - a time of day that denotes no instant, or more than one, is an error.
package timefmt

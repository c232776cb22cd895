// Package held finds the calls that had returned by a given time, but that history shows only later.
//
// A mount holds some calls after it has answered them: the changes of a burst, and buffered writes.
// Such a call gets its timestamp when its group orders it. So a script that copies a tree and then
// runs date(1) may note a time at which history lacks the last files.
//
// History cannot show those calls at the time of their return. The state at a timestamp must never
// change once somebody has read it, and a reader cannot know what a hung mount still holds. Nor is there a
// state to show: one operation stands for several calls, some before the time and some after it.
// The commands therefore keep the moment exact, and name the first moment that has the calls.
//
// # Method
//
// A version of a row is late if its timestamp is after the given time, and its call is not. The rows
// record both: namespace.Inode.CtimeCalled and BtimeCalled, and contents.Attr.Called and Returned. Each
// call changes the inode or the attributes of its file, also a call that renames or removes the file.
// A Search therefore examines those two rows of each file that the tree had at the given time, and of
// each file that a late call has added.
//
// Only one mount at a time holds calls for a row, and that mount sends the calls in order. So the late
// versions of a row are the first ones after the given time. A binary search finds their end, however
// often the row has changed since.
//
// A Search lists each directory of the tree once, as a comparison of two moments does. Source.Changed
// spares it the files that have not changed since the given time.
//
// # Doubt
//
// A gateway does not believe a client that says it has held a call for over namespace.MaxCallAge, and records a
// later time. If such a call made the first version of a row after the given time, nobody can tell whether the call
// had returned by then. The result says so.
//
// If nothing on the path has changed between the given time and the end of the outage, the given time
// may well be from the outage. The search then counts those calls as late. Otherwise a restore would remove
// files with a mere warning, although it refuses to do so after a delay of milliseconds.
package held

// Package ui is the web page of dfs ui, and the server behind it.
//
// The page is plain HTML, CSS and JavaScript modules in the directory page, embedded as they are.
// It calls the JSON endpoints that New lists. The server has no privileges of its own: it reads
// files through the mount and history through package history, as the user of its process.
//
// In requests and replies, a path is relative to the top directory and percent-encoded, because a
// name may hold any bytes. A time is a string that @t= accepts, and an empty one means now.
//
// # Guarantees
//
//   - The server answers only requests that carry its token and name a loopback host, and none that a
//     page of another origin has sent. Only POST changes anything.
//   - No request reaches a file outside the top directory. Paths have no "..", and the server follows
//     no symbolic link and enters no other mount.
//   - Names and contents never become markup. The page inserts them as text, its content security
//     policy forbids parsing strings as HTML, and a download is an opaque attachment. An image
//     appears only in an img element, where not even SVG can run a script or load anything.
//   - The server reads only regular files, so a FIFO cannot block it. Except for downloads and images,
//     which are streamed, a reply has a bounded size however large the file or directory is.
package ui

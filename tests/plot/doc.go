// Package plot draws the line charts of the documentation as SVG.
package plot

package plot

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// A Chart is a line chart whose X values are categories, or else on a linear scale that begins at 0.
type Chart struct {
	Title, XLabel, YLabel string
	X                     []float64
	Linear                bool
	Series                []Series // at most four
}

// A Series is one line, with a value for each of Chart.X.
type Series struct {
	Name string
	Y    []float64
}

// Add appends one value to each series.
func (p *Chart) Add(y ...float64) {
	for i := range y {
		p.Series[i].Y = append(p.Series[i].Y, y[i])
	}
}

// maxMarked is the number of values up to which each gets a dot and a label.
const maxMarked = 12

// The geometry of a plot, in pixels.
const plotWidth, plotHeight, plotLeft, plotRight, plotTop, plotBottom = 640, 380, 70, 610, 70, 325

var colors = []string{"#1f6fb2", "#c8501e", "#3a8f4a", "#8a4fb0"}

// roundStep returns a round distance between the marks on an axis, and the number of steps that exceeds highest.
func roundStep(highest float64) (step float64, lines int) {
	if highest <= 0 {
		return 1, 1
	}
	step = math.Pow(10, math.Floor(math.Log10(highest)))
	for _, factor := range []float64{0.2, 0.5, 1, 2} {
		lines = int(highest/(step*factor)) + 1
		if lines <= 7 {
			return step * factor, lines
		}
	}
	return step, lines
}

func (p *Chart) position(i int) float64 {
	share := float64(i) / float64(len(p.X)-1)
	if p.Linear {
		share = p.X[i] / p.X[len(p.X)-1]
	}
	return plotLeft + share*(plotRight-plotLeft)
}

// SVG returns an image of the chart.
func (p *Chart) SVG() string {
	var b strings.Builder
	add := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	text := func(x, y float64, attributes string, value any) {
		add(`<text x="%.0f" y="%.0f" %s>%v</text>`, x, y, attributes, value)
	}
	const middle, center = `text-anchor="middle"`, (plotLeft + plotRight) / 2
	add(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="12">`,
		plotWidth, plotHeight)
	add(`<rect width="100%%" height="100%%" fill="white"/>`)
	text(center, 24, middle+` font-size="15"`, p.Title)
	text(center, plotHeight-14, middle, p.XLabel)
	text(-(plotTop+plotBottom)/2, 20, middle+` transform="rotate(-90)"`, p.YLabel)
	highest := 0.
	for _, s := range p.Series {
		highest = max(highest, slices.Max(s.Y))
	}
	step, lines := roundStep(highest)
	height := func(v float64) float64 { return plotBottom - v/(step*float64(lines))*(plotBottom-plotTop) }
	for i := range lines + 1 {
		v := step * float64(i)
		add(`<path d="M%d %.1fH%d" stroke="#ddd"/>`, plotLeft, height(v), plotRight)
		text(plotLeft-8, height(v)+4, `text-anchor="end"`, fmt.Sprintf("%.6g", v))
	}
	marked := len(p.X) <= maxMarked || !p.Linear
	if marked {
		for i, x := range p.X {
			text(p.position(i), plotBottom+18, middle, x)
		}
	} else {
		last := p.X[len(p.X)-1]
		xStep, labels := roundStep(last)
		for i := range labels {
			x := xStep * float64(i)
			text(plotLeft+x/last*(plotRight-plotLeft), plotBottom+18, middle, fmt.Sprintf("%.6g", x))
		}
	}
	for n, s := range p.Series {
		legend, points := plotLeft+float64(n*(plotRight-plotLeft)/len(p.Series)), ""
		add(`<path d="M%.0f 48h20" stroke="%s" stroke-width="2"/>`, legend, colors[n])
		text(legend+26, 52, "", s.Name)
		for i, y := range s.Y {
			points += fmt.Sprintf(" %.1f,%.1f", p.position(i), height(y))
			if marked {
				add(`<circle cx="%.1f" cy="%.1f" r="3" fill="%s"/>`, p.position(i), height(y), colors[n])
			}
		}
		add(`<polyline points="%s" fill="none" stroke="%s" stroke-width="2"/>`, points[1:], colors[n])
	}
	add(`</svg>`)
	return b.String()
}

// Grid returns an image of several charts, two in each row.
func Grid(charts ...*Chart) string {
	const columns = 2
	var b strings.Builder
	rows := (len(charts) + columns - 1) / columns
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d">`+"\n", columns*plotWidth, rows*plotHeight)
	for i, p := range charts {
		fmt.Fprintf(&b, `<g transform="translate(%d %d)">`+"\n%s</g>\n", i%columns*plotWidth, i/columns*plotHeight, p.SVG())
	}
	return b.String() + "</svg>\n"
}

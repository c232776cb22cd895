package groups

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A plot is a line chart whose x values are categories, or else on a linear scale.
type plot struct {
	title, xLabel, yLabel string
	x                     []float64
	linear                bool
	series                []series
}

type series struct {
	name string
	y    []float64
}

// The geometry of a plot, in pixels.
const plotWidth, plotHeight, plotLeft, plotRight, plotTop, plotBottom = 640, 380, 70, 610, 70, 325

var colors = []string{"#1f6fb2", "#c8501e", "#3a8f4a"}

// yStep returns a round distance between grid lines, and their number.
func (p *plot) yStep() (step float64, lines int) {
	highest := 0.
	for _, s := range p.series {
		highest = max(highest, slices.Max(s.y))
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

func (p *plot) position(i int) float64 {
	share := float64(i) / float64(len(p.x)-1)
	if p.linear {
		share = p.x[i] / p.x[len(p.x)-1]
	}
	return plotLeft + share*(plotRight-plotLeft)
}

func (p *plot) svg() string {
	var b strings.Builder
	add := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	text := func(x, y float64, attributes string, value any) {
		add(`<text x="%.0f" y="%.0f" %s>%v</text>`, x, y, attributes, value)
	}
	const middle, center = `text-anchor="middle"`, (plotLeft + plotRight) / 2
	add(`<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="12">`,
		plotWidth, plotHeight)
	add(`<rect width="100%%" height="100%%" fill="white"/>`)
	text(center, 24, middle+` font-size="15"`, p.title)
	text(center, plotHeight-14, middle, p.xLabel)
	text(-(plotTop+plotBottom)/2, 20, middle+` transform="rotate(-90)"`, p.yLabel)
	step, lines := p.yStep()
	height := func(v float64) float64 { return plotBottom - v/(step*float64(lines))*(plotBottom-plotTop) }
	for i := range lines + 1 {
		v := step * float64(i)
		add(`<path d="M%d %.1fH%d" stroke="#ddd"/>`, plotLeft, height(v), plotRight)
		text(plotLeft-8, height(v)+4, `text-anchor="end"`, fmt.Sprintf("%.6g", v))
	}
	for i, x := range p.x {
		text(p.position(i), plotBottom+18, middle, x)
	}
	for n, s := range p.series {
		legend, points := plotLeft+float64(n*(plotRight-plotLeft)/len(p.series)), ""
		add(`<path d="M%.0f 48h20" stroke="%s" stroke-width="2"/>`, legend, colors[n])
		text(legend+26, 52, "", s.name)
		for i, y := range s.y {
			points += fmt.Sprintf(" %.1f,%.1f", p.position(i), height(y))
			add(`<circle cx="%.1f" cy="%.1f" r="3" fill="%s"/>`, p.position(i), height(y), colors[n])
		}
		add(`<polyline points="%s" fill="none" stroke="%s" stroke-width="2"/>`, points[1:], colors[n])
	}
	add(`</svg>`)
	return b.String()
}

// save logs the figures and, with -plots, writes the plot.
func (p *plot) save(t *testing.T, name string) {
	t.Logf("%s: %v", p.xLabel, p.x)
	for _, s := range p.series {
		t.Logf("%s, %s: %.1f", s.name, p.yLabel, s.y)
	}
	if *plotsFlag == "" {
		return
	}
	if err := os.WriteFile(filepath.Join(*plotsFlag, name+".svg"), []byte(p.svg()), 0o644); err != nil {
		t.Fatal(err)
	}
}

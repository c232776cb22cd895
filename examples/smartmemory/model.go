package main

// A Reading is one measurement of a sensor.
type Reading struct {
	Sensor string
	Round  int // counts the sensor's readings from 0
	Value  int // thousandths of a degree Celsius
}

// A Verdict is what a model makes of a reading.
type Verdict int

const (
	Ordinary    Verdict = iota // the model learns from it, and the store discards it
	Interesting                // the store keeps it
	Alarming                   // the store keeps it, and it raises an alert
)

const (
	training  = 20 // readings that are ordinary whatever their value
	memory    = 16 // the model averages over about this many readings
	tolerance = 5  // mean deviations by which an ordinary reading may differ from the mean
	alertRun  = 3  // interesting readings in a row that raise an alert
)

// A Model knows what is ordinary for one sensor. It uses integers, because the last bit of a
// floating-point result may differ between processors, and the replicas would then diverge.
type Model struct {
	Readings  int
	Mean      int // moving average of the ordinary values
	Deviation int // moving average of their distance from Mean
	Streak    int // interesting readings since the last ordinary one
}

// observe judges the next value of the sensor.
func (m *Model) observe(value int) Verdict {
	m.Readings++
	if m.Readings == 1 {
		m.Mean = value
	}
	distance := max(value-m.Mean, m.Mean-value)
	if m.Readings > training && distance > tolerance*m.Deviation {
		m.Streak++
		if m.Streak == alertRun {
			return Alarming
		}
		return Interesting
	}
	weight := min(m.Readings, memory)
	m.Mean += (value - m.Mean) / weight
	m.Deviation += (distance - m.Deviation) / weight
	m.Streak = 0
	return Ordinary
}

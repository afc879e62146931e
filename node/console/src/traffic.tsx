import type { Sample, Traffic } from "./api";
import { count, duration, number } from "./format";
import { Answer, type Tone } from "./parts";
import type { Polled } from "./poll";

export const PERIOD_S = 300;
const PERIOD_S_MIN = 30;
const HEIGHT = 100;

interface Series {
    title: string;
    tone: Tone;
    /** Combines the samples of all members for one step. */
    value: (samples: Sample[], stepS: number) => number;
    text: (value: number) => string;
}

const rate = (of: (sample: Sample) => number) => (samples: Sample[], stepS: number) =>
    samples.reduce((sum, sample) => sum + of(sample), 0) / stepS;

const perSecond = (value: number) => `${count(value)}/s`;

const SERIES: Series[] = [
    { title: "Requests", tone: "plain", value: rate((sample) => number(sample.requests)), text: perSecond },
    {
        title: "Latency, p99",
        tone: "plain",
        value: (samples) => Math.max(...samples.map((sample) => number(sample.p99_us))) / 1000,
        text: (ms) => (ms ? duration(ms) : "–"),
    },
    {
        title: "Failed or rejected",
        tone: "bad",
        value: rate((sample) => number(sample.errors) + number(sample.rejected)),
        text: perSecond,
    },
];

/** The samples of each step that has any, by the seconds since the start of the period. */
function steps(traffic: Traffic) {
    const samples = (traffic.members ?? []).flatMap((member) => member.samples ?? []);
    const grouped = new Map<number, Sample[]>();
    for (const sample of samples) {
        const second = number(sample.unix_s) - number(traffic.from_unix_s);
        grouped.set(second, [...(grouped.get(second) ?? []), sample]);
    }
    return [...grouped].sort(([a], [b]) => a - b);
}

function Chart({ series, traffic }: { series: Series; traffic: Traffic }) {
    const points = steps(traffic).map(([second, samples]) => ({
        second,
        value: series.value(samples, traffic.step_s),
    }));
    const peak = Math.max(0, ...points.map(({ value }) => value));
    const bars = points.map(({ second, value }) => {
        const height = peak && (value / peak) * HEIGHT;
        return `M${second} ${HEIGHT}v${-height}h${traffic.step_s}v${height}`;
    });
    // The newest step may lack the samples of some members.
    const now = (points.at(-2) ?? points.at(-1))?.value ?? 0;
    // A young cluster fills the chart too.
    const end = number(traffic.to_unix_s) - number(traffic.from_unix_s);
    const width = Math.max(PERIOD_S_MIN, end - (points[0]?.second ?? 0));
    return (
        <figure class={`card chart ${series.tone}`}>
            <figcaption class="row">
                <h3>{series.title}</h3>
                <strong class="end">{series.text(now)}</strong>
            </figcaption>
            <svg viewBox={`${end - width} 0 ${width} ${HEIGHT}`} preserveAspectRatio="none" aria-hidden="true">
                <path d={bars.join("")} />
            </svg>
            <div class="row note">
                <span>{duration(width * 1000)} ago</span>
                <span class="end">peak {series.text(peak)}</span>
            </div>
        </figure>
    );
}

export const Charts = ({ traffic }: { traffic: Polled<Traffic> }) => (
    <section id="traffic">
        <h2>
            Traffic <span class="note">of the members that answer</span>
        </h2>
        <div class="grid">
            <Answer of={traffic}>
                {(traffic) => SERIES.map((series) => <Chart series={series} traffic={traffic} />)}
            </Answer>
        </div>
    </section>
);

import DefaultTheme from "vitepress/theme";
import { h } from "vue";
import HeroCode from "./hero_code.md";
import "./brand.css";

const slots = {
  "home-hero-image": () => h(HeroCode, { class: "vp-doc" }),
};

export default {
  extends: DefaultTheme,
  Layout: () => h(DefaultTheme.Layout, null, slots),
};

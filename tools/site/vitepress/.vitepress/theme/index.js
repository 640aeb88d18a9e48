export { default } from "vitepress/theme";
import "./brand.css";
